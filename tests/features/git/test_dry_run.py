"""`stack follow --plan` says what a commit would do, or all that it lacks, and stores nothing."""

from contextlib import asynccontextmanager

import pytest

from swarmpy.features.git.adapter import loader
from swarmpy.features.git.port import Checkout
from swarmpy.sim.fakes.git import SimGit
from tests.api.access.conftest import team
from tests.features.git.commits import commits
from tests.features.git.followed_stack import git

__all__ = ["commits", "git", "team"]

FOLLOW = ("stack", "follow", "--plan", "shop", "https://git.test/shop.git")


@pytest.fixture
def checkout(commits, monkeypatch):
    @asynccontextmanager
    async def check_out(_self, _repository, _commit, options):
        yield Checkout(loader.load(options)[0], None)

    monkeypatch.setattr(SimGit, "check_out", check_out)
    return commits.folder


async def test_it_names_all_that_is_missing(team, checkout):
    (checkout / "compose.yaml").write_text(
        "services: {web: {image: app, cap_add: [NET_ADMIN], environment: ['A=${KEY?}'], networks: [edge]}}\n"
        "networks: {edge: {external: true}}"
    )
    before = team.state
    code, output = await team.run("swarmpy", team.admin, *FOLLOW)
    assert (code, team.state is before) == (1, True)
    for text in (
        "commit aaaaaaa would fail",
        "variable KEY",
        "network edge not found",
        "capability=NET_ADMIN",
    ):
        assert text in output


async def test_it_shows_the_changes_with_the_flags_and_without_values(team, checkout):
    (checkout / "Dockerfile").write_text("FROM scratch\n")
    (checkout / "compose.yaml").write_text(
        "services: {web: {build: ., environment: ['A=${KEY?}'], ports: ['8000:80']}}"
    )
    (variables := team.directory / "prod.env").write_text("KEY=hidden-value\n")
    before = team.state
    flags = ("--env-file", str(variables), "--route", "web=shop.test")
    code, output = await team.run("swarmpy", team.admin, *FOLLOW, *flags)
    assert (code, team.state is before) == (0, True), output
    for text in ("+ service shop_web", "It builds shop-web", "not published: shop_web (8000)", "2 to create"):
        assert text in output
    assert "hidden-value" not in output


async def test_a_deployers_plan_does_not_deploy(team):
    before = team.state
    code, output = await team.run("swarmpy", team.ci, *FOLLOW[:4])
    assert (code, team.state is before) == (1, True)
    assert "only an admin" in output
