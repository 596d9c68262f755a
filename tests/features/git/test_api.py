"""The settings of a followed stack, what replies leave out, and the webhook on the TLS listener."""

import asyncio
import json

import pytest
from msgspec.structs import replace

from swarmpy.cli.main import main
from swarmpy.features.git.plan.remotes import Listing
from swarmpy.model.commands import CreateService
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.objects import Build, Follow, Release
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.sim.fakes.git import SimGit
from swarmpy.state.changes import Put
from tests.features.git.followed_stack import FOLLOW, HTTPS, git
from tests.features.users.conftest import head, read_to_end, remote

__all__ = ["git", "remote"]


async def follow(rig, body):
    return await rig.call("POST", FOLLOW, body)


@pytest.mark.parametrize("change", [{"previews": ""}, {"previews": "fix/*"}, {"preview_domain": "new.test"}])
async def test_a_setting_that_removes_a_preview_says_so(rig, monkeypatch, change):
    async def list_branches(_self, _repository, **_):
        return Listing(heads=dict.fromkeys(("main", "cart", "pay"), "a" * 40))

    monkeypatch.setattr(SimGit, "list_branches", list_branches)
    await follow(rig, HTTPS | {"settings": {"previews": "*", "preview_domain": "old.test"}})
    rig.control.evolve([Put(Follow(id="shop-cart", parent="shop", branch="cart", host="cart.old.test"))])
    _, reply = await follow(rig, {"settings": {"preview_limit": 1}})
    assert reply["warnings"] == ["2 branches match --previews, but --preview-limit is 1"]
    _, reply = await follow(rig, {"settings": change})
    assert "the preview shop-cart is removed with its volumes" in reply["warnings"]


async def test_a_flag_ends_dockers_reading_and_deploys(rig):
    async def listed():
        reply = (await rig.call("GET", "/swarmpy/v1/stacks/shop/settings"))[1]
        return [(item["kind"], item["command"]) for item in reply["settings"]]

    spec = {"Name": "shop_db", "Labels": {NAMESPACE_LABEL: "shop"}}
    spec["TaskTemplate"] = {"ContainerSpec": {"Image": "db:1"}}
    await rig.control.submit(CreateService(id="db", spec=json.dumps(spec)))
    await follow(rig, HTTPS)
    assert await listed() == [("reading", "swarmpy stack follow --read-as-compose shop")]
    assert "need swarmpy" in (await follow(rig, {"read_as_compose": True}))[1]["message"]
    rig.control.evolve([Put(replace(rig.control.current.cluster, feature_level=FEATURE_LEVEL))])
    assert (await follow(rig, {"read_as_compose": True}))[1]["deploys"]
    assert (await listed(), "shop" in rig.control.current.compose_readings) == ([], True)


async def test_the_list_of_builds_says_why_some_are_missing(rig):
    await follow(rig, HTTPS)
    stored = rig.control.current.follows["shop"]
    rig.control.evolve([Put(replace(stored, error="timed out", skipped={"cart": "--preview-limit is 1"}))])
    unread, skipped = (await rig.call("GET", "/swarmpy/v1/stacks/shop/builds"))[1]["warnings"]
    assert unread.endswith("cannot be read: timed out")
    assert skipped == "branch cart has no preview: --preview-limit is 1"


async def test_options_that_are_left_out_stay_and_no_reply_has_a_secret(rig):
    replies = [
        await follow(rig, HTTPS),
        await follow(rig, {"settings": {"images": True}, "limits": {"memory": 1 << 30}}),
    ]
    replies += [
        await rig.call("GET", path) for path in ("/swarmpy/v1/follows", "/swarmpy/v1/stacks/shop/builds")
    ]
    assert [status for status, _ in replies] == [200] * 4
    assert "hidden" not in json.dumps(replies)
    stored = rig.control.current.follows["shop"]
    assert (stored.repository.token, stored.branch, stored.settings.images) == ("hidden-token", "trunk", True)
    assert (stored.settings.variables, stored.settings.limits.memory) == ({"A": "hidden-value"}, 1 << 30)


@pytest.mark.parametrize(
    ("body", "deploys"),
    [
        ({}, True),
        (HTTPS | {"webhook": True}, True),
        ({"settings": {"variables": {}, "images": True}}, True),
        ({"limits": {"memory": 1 << 30}}, True),
        ({"webhook": True}, False),
        ({"token": "renewed"}, False),
        ({"settings": {"interval": 10**10, "previews": "*", "preview_domain": "preview.test"}}, False),
    ],
)
async def test_options_of_polls_and_previews_do_not_undo_a_rollback(rig, body, deploys):
    await follow(rig, HTTPS)
    rig.control.evolve([Put(replace(rig.control.current.follows["shop"], redeploy=False))])
    reply = (await follow(rig, body))[1]
    assert (rig.control.current.follows["shop"].redeploy, reply["deploys"]) == (deploys, deploys)


async def test_the_deploy_key_is_offered_only_if_the_repository_cannot_be_read(rig):
    assert "public_key" in (await follow(rig, {"url": "git@down.test:shop.git"}))[1]
    reply = (await follow(rig, {"url": "git@git.test:shop.git", "settings": {"branch": "typo"}}))[1]
    assert "public_key" not in reply
    assert "has no branch typo" in reply["message"]


@pytest.mark.parametrize("answer", [{"error": "timed out"}, {"error": "Permission denied", "denied": True}])
async def test_only_a_refusal_asks_for_the_deploy_key(rig, monkeypatch, capfd, answer):
    await follow(rig, HTTPS)
    monkeypatch.setattr(SimGit, "list_branches", lambda *_, **__: asyncio.sleep(0, Listing(**answer)))
    words = ["-H", f"unix://{rig.socket}", "stack", "follow", "blog", "git@git.test:blog.git"]
    code = await asyncio.to_thread(main, words)
    out, err = capfd.readouterr()
    assert (code, answer["error"] in err, "Add this deploy key" in out) == (1, True, "denied" in answer)


@pytest.mark.parametrize(
    ("change", "warns"), [("rm", True), ("update --stack-add blog", True), ("update --role deployer", False)]
)
async def test_a_change_of_the_stacks_user_that_stops_pushes_says_so(rig, capfd, change, warns):
    await follow(rig, HTTPS)
    before = await rig.call("GET", "/swarmpy/v1/users/git@shop")
    assert (
        await asyncio.to_thread(main, ["-H", f"unix://{rig.socket}", "user", *change.split(), "git@shop"])
        == 0
    )
    assert ("run 'swarmpy stack follow shop' to undo" in capfd.readouterr().err) == warns
    await follow(rig, {})
    assert (await rig.call("GET", "/swarmpy/v1/users/git@shop"))[1]["Stacks"] == before[1]["Stacks"]


async def test_the_stacks_user_is_active(rig):
    await follow(rig, HTTPS)
    users = (await rig.call("GET", "/swarmpy/v1/users"))[1]
    assert [(user["Name"], user["State"]) for user in users] == [("git@shop", "active")]


async def test_a_token_is_not_sent_to_another_host(rig):
    await follow(rig, HTTPS)
    assert (await follow(rig, {"url": "https://other.git.test/shop.git"}))[0] == 200
    assert rig.control.current.follows["shop"].repository.token == ""


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ({"url": "git@down.test:shop.git"}, 424),
        ({"settings": {"branch": "typo"}}, 424),
        ({"url": "/srv/shop.git"}, 400),
        ({"host_key": "ssh-ed25519 AAAAAAAA"}, 400),
        ({"settings": {"previews": "*"}}, 400),
        ({"settings": {"files": ["../compose.yaml"]}}, 400),
        ({"settings": {"interval": "soon"}}, 400),
        ({"limits": {"memory": 0}}, 400),
    ],
)
async def test_a_change_that_fails_leaves_the_stack_following(rig, body, expected):
    await follow(rig, HTTPS)
    before = rig.control.current.follows["shop"]
    assert (await follow(rig, body))[0] == expected
    after = rig.control.current.follows["shop"]
    assert (after.settings, after.repository.url, after.repository.token) == (
        before.settings,
        HTTPS["url"],
        "hidden-token",
    )


async def test_a_webhooks_connection_serves_nothing_else(remote):
    secret = (await follow(remote.rig, HTTPS | {"webhook": True}))[1]["webhook_secret"]
    before = remote.rig.control.current.follows["shop"].version
    requests = [
        head("/swarmpy/v1/hooks/shop", "", "POST", "X-Gitlab-Token: wrong\r\n"),
        head("/swarmpy/v1/hooks/missing", "", "POST", "X-Gitlab-Token: \r\n"),
        head("/swarmpy/v1/hooks/shop", "", "POST", f"X-Gitlab-Token: {secret}\r\n"),
        head("/swarmpy/v1/hooks/../stacks/shop/follow", "", "POST"),
        head("/swarm", "", extra="Connection: close\r\n"),
    ]
    async with remote.connect() as (reader, writer):
        writer.write(b"".join(requests))
        answers = (await read_to_end(reader)).split(b"HTTP/1.1 ")[1:]
    assert [int(answer[:3]) for answer in answers] == [401, 401, 202, 401, 401]
    assert remote.rig.control.current.follows["shop"].version > before


@pytest.mark.parametrize(
    ("body", "ends"),
    [
        ({}, True),
        ({"url": HTTPS["url"]}, True),
        (HTTPS | {"url": "https://git.test/other.git"}, True),
        ({"settings": {"files": ["other.yaml"]}, "limits": {"memory": 1 << 30}}, True),
        (HTTPS, False),
        ({"settings": {"branch": "trunk"}, "limits": {"memory": 1 << 30}}, False),
    ],
)
async def test_only_another_source_ends_a_rollback(rig, body, ends):
    await follow(rig, HTTPS)
    rig.control.evolve(
        [
            Put(replace(rig.control.current.follows["shop"], redeploy=False)),
            Put(Build(id="b", stack="shop", number=1, commit="a" * 40, state="succeeded", ended_at=-1)),
            Put(Release(id="r", stack="shop", source="rollback", state="succeeded")),
        ]
    )
    reply = (await follow(rig, body))[1]
    assert rig.control.current.follows["shop"].redeploy == ends
    assert ("a rollback holds" in str(reply)) != ends


async def test_routes_are_stored_and_removed_and_no_reply_has_their_passwords(rig):
    rig.control.evolve([Put(replace(rig.control.current.cluster, feature_level=FEATURE_LEVEL))])
    added = [f"web=shop.test,basic-auth=hidden:$5$a${'b' * 43}", "api=shop.test/api"]
    await follow(rig, HTTPS | {"add_routes": added})
    _, reply = await follow(rig, {"remove_routes": ["shop.test/api"]})
    assert (reply["routes"], reply["deploys"]) == ({"shop.test": "web"}, True)
    before = rig.control.current.follows["shop"]
    for bad in ({"add_routes": ["shop.test"]}, {"remove_routes": ["a.test"]}, {"settings": {"routes": {}}}):
        assert (await follow(rig, bad))[0] == 400
    assert rig.control.current.follows["shop"] == before
    assert "hidden" not in json.dumps(await rig.call("GET", "/swarmpy/v1/follows"))
