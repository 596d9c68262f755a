"""What a commit may not do unasked: open a database, omit a password, or put a credential in an image."""

import asyncio
from types import SimpleNamespace

import pytest

from swarmpy.features.git.adapter import loader
from swarmpy.features.git.leader.follower import Follower
from swarmpy.features.git.plan import previews, status
from swarmpy.features.git.port import LoadOptions
from swarmpy.model import commands as c
from swarmpy.model.credentials import names_credential, suggests_credential
from swarmpy.model.objects import EnvSettings
from swarmpy.model.specs import compact_json
from tests.features.git.commits import commits
from tests.features.git.plan_harness import CART, REPOSITORY, SETTINGS, Harness, service

__all__ = ["commits"]


def test_a_database_gets_no_free_port_without_a_route(commits):
    output = commits.push("services: {db: {image: postgres, ports: [5432]}, web: {image: app, ports: [80]}}")
    assert "not published: s_db (5432)" in output
    assert [port.target_port for one in commits.state.services for port in one.ports] == [80]


def test_a_new_service_needs_its_passwords(commits):
    text = "services: {web: {image: app, environment: {A: $ADMIN_PASSWORD, B: $JWT_SECRET, C: $TITLE}}}"
    assert "`swarmpy stack env set s ADMIN_PASSWORD=VALUE JWT_SECRET=VALUE`" in commits.push(text, "failed")
    commits.follow(variables={"ADMIN_PASSWORD": "", "JWT_SECRET": "hidden"})
    commits.push(text)
    commits.push(text.replace("$TITLE", "$SMTP_PASSWORD"))


@pytest.mark.parametrize(
    ("names", "expected"),
    [
        ("DB_PASS PGPASSWORD SECRET_KEY_BASE APIKEY API_KEYS KEY2 apiKeyId SIM_PIN ssh.passphrase", True),
        ("KEYCLOAK_URL COUNTRY_CODE PASSPORT_URL TOKENIZER BYPASS_CACHE SECRETARY KEYBOARD", False),
    ],
)
def test_which_names_a_preview_must_have(names, expected):
    assert {names_credential(name) for name in names.split()} == {expected}
    assert all(map(suggests_credential, names.split())), "masking is as wide as before"


def test_a_credential_in_a_build_argument_is_named(commits):
    stored = {"NPM_TOKEN": "hidden1", "DB_URL": "db://a:hidden2@db", "UNUSED_KEY": "hidden3"}
    stored |= {"NEXT_PUBLIC_KEY": "shown1", "API_URL": "https://api.test", "USE_TOKEN": "true"}
    arguments = [*stored, "AUTH=Bearer $NPM_TOKEN"]
    (commits.folder / "compose.yaml").write_text(f"services: {{web: {{build: {{args: {arguments}}}}}}}")
    declared = " ".join(name for name in (*stored, "AUTH") if name != "UNUSED_KEY")
    (commits.folder / "Dockerfile").write_text(f"FROM scratch\nARG {declared}\n")
    project, _ = loader.load(LoadOptions(stack="s", variables=stored, env=EnvSettings()))
    url, token = project.warnings
    assert "argument DB_URL has the stored credential DB_URL" in url
    assert "argument NPM_TOKEN, AUTH has the stored credential NPM_TOKEN" in token
    assert "--mount=type=secret,id=NPM_TOKEN" in token
    assert "hidden" not in url + token


def test_unfollowing_stops_the_previews_until_the_stack_is_followed_again():
    h = Harness()
    h.poll(cart="1")
    h.submit(c.UnfollowStack(stack="shop"))
    h.submit(c.ChangeVariables(stack="shop", previews=True, values={"A": "1"}, deploy=True))
    h.submit(c.ForgetPreview(stack=CART))
    assert (status.outcome(h.state, h.state.follows[CART]), h.builds(CART)) == (
        "stopped",
        [("1", "superseded")],
    )
    h.submit(c.FollowStack(stack="shop", repository=REPOSITORY, settings=SETTINGS))
    h.poll(cart="1")
    assert (h.previews(), h.builds(CART)[1:]) == ({"feature/cart": False}, [("1", "building")])


@pytest.mark.parametrize("command", [c.UnfollowStack(stack=CART), c.UnfollowStack(stack="shop", forget=True)])
def test_a_stopped_preview_can_be_removed(command):
    h = Harness()
    h.poll(cart="1")
    h.submit(c.UnfollowStack(stack="shop"))
    h.submit(command)
    assert h.previews() == {"feature/cart": True}


def test_a_stopped_preview_loses_its_services_at_once_and_its_data_after_its_week():
    h = Harness()
    h.poll(cart="1")
    h.submit(c.CreateService(id="web", spec=compact_json(service(CART))))
    h.submit(c.UnfollowStack(stack="shop"))
    expires_at = h.state.follows[CART].committed_at + previews.LIFETIME

    async def submit(command):
        h.submit(command)

    def run_jobs():
        leader = SimpleNamespace(now=lambda: h.now, state=h.state, submit=submit)
        jobs, wake_at = Follower(SimpleNamespace(leader=leader))._jobs(h.state)
        for job in jobs.values():
            asyncio.run(job())
        return wake_at

    assert (run_jobs(), len(h.state.services), h.previews()) == (expires_at, 0, {"feature/cart": False})
    h.now = expires_at
    run_jobs()
    assert h.previews() == {"feature/cart": True}
