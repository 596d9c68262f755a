"""A request to follow a stack, and a simulated Git host that has its repository."""

import pytest

from swarmpy.features.git.plan.remotes import Listing
from swarmpy.sim.fakes.git import SimGit

FOLLOW = "/swarmpy/v1/stacks/shop/follow"
HTTPS = {
    "url": "https://git.test/shop.git",
    "token": "hidden-token",
    "settings": {"variables": {"A": "hidden-value"}},
}


@pytest.fixture(autouse=True)
def git(monkeypatch):
    """The host `git.test` has a repository, and no other answers."""

    async def list_branches(_self, repository, **_):
        found = Listing(heads={"trunk": "a" * 40}, default_branch="trunk")
        return found if "git.test" in repository.url else Listing(error="timed out")

    monkeypatch.setattr(SimGit, "list_branches", list_branches)
