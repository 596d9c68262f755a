"""The release routes and their commands, against an in-memory cluster."""

import pytest
from msgspec.structs import replace

from swarmpy.features.stacks.plan.releases import rollback, steps
from swarmpy.plan.releases import history
from swarmpy.state.changes import Put
from tests.features.stacks.api_harness import PATH, deploy, stack


async def test_commands_show_the_history_and_roll_back(rig):
    await deploy(rig, 1, Message="first\x1b[2J", Commit="a" * 40, Dirty=True)
    assert (await deploy(rig, 2))[1]["release"] == 2
    assert (await deploy(rig, 2))[1]["release"] is None
    _, listing = await stack(rig, "history", "shop")
    assert all(text in listing for text in ("aaaaaaa-dirty", "first\\x1b[2J", "changed shop_web"))
    _, changes = await stack(rig, "diff", "--reveal", "shop")
    assert all(text in changes for text in ('"app:1" -> "app:2"', '"key, revision 1" -> "key, revision 2"'))
    _, release = await rig.call("GET", f"{PATH}/releases/1")
    assert release["services"][0]["files"] == [{"kind": "secret", "name": "key", "revision": 1}]
    assert "canary" not in f"{listing}{changes}{release}"

    before = rig.control.current
    assert "~ service shop_web (restarts 1 task)" in (await stack(rig, "rollback", "--plan", "shop"))[1]
    code, text = await stack(rig, "rollback", "--to", "9", "shop")
    assert (code, "has no release 9" in text, rig.control.current) == (1, True, before)
    assert "Rolling back shop to release 1" in (await stack(rig, "rollback", "-d", "shop"))[1]
    assert rig.control.current.service_named("shop_web").view.task_template.container.image == "app:1"
    assert "is being rolled back to release 1" in (await stack(rig, "rollback", "shop"))[1]


@pytest.mark.parametrize(
    ("method", "path", "body", "status"),
    [
        ("GET", "releases/x", None, 400),
        ("GET", "releases/7", None, 404),
        ("GET", "diff?from=-1", None, 400),
        ("POST", "rollback", {"To": "1"}, 400),
        ("POST", "rollback", {"To": 1, "Current": 1}, 400),
        ("POST", "deploy", {"Message": "x" * 1001}, 400),
        ("POST", "deploy", {"Commit": "main"}, 400),
    ],
)
async def test_bad_request_changes_nothing(rig, method, path, body, status):
    for version in (1, 2):
        await deploy(rig, version)
    before = rig.control.current
    assert (await rig.call(method, f"{PATH}/{path}", body))[0] == status
    assert rig.control.current is before


async def test_rollback_planned_during_a_release_is_refused_although_that_has_ended_since(rig, monkeypatch):
    for version in (1, 2):
        await deploy(rig, version)
    ended = rig.control.current
    rig.control.evolve([Put(replace(history.latest(ended, "shop"), steps=b"more"))])
    plan = rollback.plan

    def plan_while_it_ends(*args, **kwargs):
        rig.control.current = ended
        return plan(*args, **kwargs)

    monkeypatch.setattr(rollback, "plan", plan_while_it_ends)
    _, reply = await rig.call("POST", f"{PATH}/rollback", {"To": 1})
    assert rig.control.current is ended
    assert "release 2 of stack shop is still being applied" in reply["message"]


async def test_progress_has_the_verdicts_of_the_latest_release_only(rig):
    for version in (1, 2):
        await deploy(rig, version)
    request = {"Services": [rig.control.current.service_named("shop_web").id]}
    for number, verdict in ((1, None), (2, {"state": "succeeded", "text": "1/1 up to date"}), (3, None)):
        _, reply = await rig.call("POST", "/swarmpy/v1/progress", request | {"Release": number})
        assert reply["services"][0]["verdict"] == verdict


async def test_stack_too_large_for_a_release_is_still_deployed(rig, monkeypatch):
    monkeypatch.setattr(steps, "MAX_BYTES", 10)
    assert "too large for a release" in (await deploy(rig, 1, Atomic=True))[1]["message"]
    assert (await deploy(rig, 1))[0] == 200
    assert rig.control.current.service_named("shop_web")
