"""A stack that follows tags deploys the highest release, and never an older one by itself."""

import pytest
from msgspec.structs import replace

from swarmpy.features.git.plan import admission, status, tags
from swarmpy.features.git.plan.remotes import Listing
from swarmpy.model import commands as c
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.sim.fakes.git import SimGit
from swarmpy.state.changes import Put
from tests.features.git.followed_stack import FOLLOW, HTTPS
from tests.features.git.plan_harness import REPOSITORY, SETTINGS, Harness


@pytest.mark.parametrize(
    ("pattern", "names", "expected"),
    [
        ("v*", "v1.9.0 v1.10.0 v2.0.0-rc.1 v2.0.0b1 w3 vnext", "v1.10.0"),
        ("v1.*", "v1.2 v1.2.1+build.5 v10.0 v2.0", "v1.2.1+build.5"),
        ("v1*", "v1.9 v10.0", "v10.0"),
        ("*", "v2.0 1.9 latest", "v2.0"),
        ("k8s-*-prod", "k8s-1.2-prod k8s-1.3-rc1-prod k8s-1.4", "k8s-1.2-prod"),
        ("v2.0.0-rc.1", "v2.0.0-rc.1 v3", "v2.0.0-rc.1"),
        ("stable", "stable", "stable"),
        ("v*", "v2.0.0-rc.1", ""),
    ],
)
def test_highest_release_is_chosen(pattern, names, expected):
    assert tags.choose(pattern, names.split()) == expected


def following(name: str) -> Harness:
    h = Harness()
    h.put(Put(replace(h.state.cluster, feature_level=FEATURE_LEVEL)))
    settings = replace(SETTINGS, branch=name, follows_tags=True)
    h.submit(c.FollowStack(stack="shop", repository=REPOSITORY, settings=settings))
    return h


def poll(h: Harness, *names: str, **heads: str) -> c.RecordPoll:
    listing = Listing(heads=heads, tags={name: f"commit-{name}" for name in names})
    tag, found = tags.resolve(h.state.follows["shop"].settings, listing)
    command = c.RecordPoll(stack="shop", at=h.now + 1, heads=found, tag=tag)
    h.submit(command)
    return command


def commits(h: Harness) -> list[str]:
    return [commit.removeprefix("commit-") for commit, _ in h.builds()]


def test_deleted_tag_causes_no_downgrade():
    h = following("v*")
    poll(h, "v1")
    poll(h, "v1", "v3")
    last = poll(h, "v1", "v2")
    assert not admission.is_news(h.now, h.state, replace(last, at=h.now + 1))
    poll(h)
    assert h.state.follows["shop"].error == "it has no tag v* that is a release"
    assert commits(h) == ["v1", "v3"]
    poll(h, "v1", "v4")
    assert commits(h) == ["v1", "v3", "v4"]
    assert "Follows v* (tag v4) of " in status.summary(h.state, h.state.follows["shop"])


def test_naming_an_older_tag_returns_to_it():
    h = following("v*")
    poll(h, "v1", "v99")
    for branch, names in (("v1", ["v1"]), ("v*", ["v1", "v2"])):
        settings = replace(SETTINGS, branch=branch, follows_tags=True)
        h.submit(c.FollowStack(stack="shop", repository=REPOSITORY, settings=settings))
        poll(h, *names)
    assert commits(h) == ["v99", "v1", "v2"]


def test_neither_kind_of_ref_stands_in_for_the_other():
    of_branch, of_tag = Harness(), following("main")
    poll(of_branch, "main")
    poll(of_tag, main="a")
    assert commits(of_branch) == commits(of_tag) == []


def test_previews_still_follow_branches():
    h = following("v*")
    poll(h, "v1", "feature/tag", **{"feature/cart": "a"})
    assert list(h.previews()) == ["feature/cart"]


async def test_kind_of_ref_is_fixed_when_following_begins(rig, monkeypatch):
    heads, asked = {"main": "a" * 40}, []

    async def list_branches(_self, _repository, *, with_default=False, with_tags=False):
        asked.append(with_tags)
        return Listing(heads=heads, tags=dict.fromkeys(("main", "v1"), "b" * 40) if with_tags else {})

    async def follow(**settings):
        code, reply = await rig.call("POST", FOLLOW, HTTPS | {"settings": settings})
        return rig.control.current.follows["shop"].settings.follows_tags if code == 200 else reply["message"]

    monkeypatch.setattr(SimGit, "list_branches", list_branches)
    rig.control.evolve([Put(replace(rig.control.current.cluster, feature_level=FEATURE_LEVEL))])
    assert await follow(branch="main") is False
    del heads["main"]
    assert "has no branch main" in await follow(branch="main")
    assert asked[-1] is False
    assert "use --branch" in await follow(follows_tags=True)
    assert await follow(branch="v1") is True
    heads["v1"] = "c" * 40
    assert await follow(images=True) is True
    assert await follow(branch="v*") is True
    assert "has no tag w* that is a release" in await follow(branch="w*")
