"""A restore gives exactly the data that it names, and each command that is offered works for its reader."""

import shlex

import pytest

from swarmpy.features.snapshots.plan.choice import short_time
from tests.api.access.snapshot_history import History, commands_in

RESTORE = "snapshot", "restore", "--overwrite"


@pytest.fixture
async def history(team, monkeypatch):
    made = History(team, monkeypatch)
    await made.configure()
    await made.deploy("shop", "data", "uploads")
    return made


async def three_snapshots(history):
    """The second one fails for `shop_data`."""
    keys = []
    for text in ("one", "two", "three"):
        history.content = dict.fromkeys(history.content, text)
        keys.append(await history.take(failing=["shop_data"] if text == "two" else []))
    return keys


@pytest.mark.parametrize("role", ["admin", "ci"])
@pytest.mark.parametrize("by_time", [False, True])
async def test_a_snapshot_that_failed_for_the_volume_is_refused_with_the_nearest(history, role, by_time):
    user = getattr(history.team, role)
    _, partial, _ = await three_snapshots(history)
    at = short_time(history.manifests[partial].started_at) if by_time else partial
    assert await history.restore(user, *RESTORE, "--at", at, "shop_uploads") == {"shop_uploads": "two"}
    refusal = await history.restore(user, *RESTORE, "--at", at, "shop_data")
    assert f"snapshot {partial} did not store volume shop_data" in refusal
    offered = [await history.restore(user, *words) for words in commands_in(refusal)]
    assert offered == [{"shop_data": "one"}, {"shop_data": "three"}]


async def test_a_time_between_snapshots_means_the_last_data_up_to_then(history):
    _, partial, _ = await three_snapshots(history)
    later = short_time(history.manifests[partial].started_at + 600 * 10**9)
    assert await history.restore(history.team.ci, *RESTORE, "--at", later, "shop_data") == {
        "shop_data": "one"
    }


async def test_an_expired_snapshot_gives_the_volumes_that_a_later_one_repeats_and_no_others(history):
    first, *_ = await three_snapshots(history)
    del history.manifests[first]
    words = history.team.ci, *RESTORE, "--at", first
    assert await history.restore(*words, "shop_data") == {"shop_data": "one"}
    assert f"snapshot {first} not found" in await history.restore(*words, "shop_uploads")


@pytest.mark.parametrize("role", ["admin", "ci"])
async def test_a_stack_is_offered_what_each_snapshot_stored_and_still_has(history, role):
    user = getattr(history.team, role)
    history.content = dict.fromkeys(history.content, "expired")
    expired = await history.take()
    history.content = {"shop_data": "erased", "shop_uploads": "kept"}
    await history.take()
    await three_snapshots(history)
    del history.manifests[expired]
    history.erase("erased")
    _, reply = await user.call("GET", "/swarmpy/v1/stacks/shop/snapshots")
    assert [
        [await history.restore(user, *shlex.split(text)[1:]) for text in item["commands"]]
        for item in reply["snapshots"]
    ] == [
        [{"shop_uploads": "kept"}],
        [{"shop_data": "one"}, {"shop_uploads": "one"}],
        [{"shop_uploads": "two"}],
        [{"shop_data": "three"}, {"shop_uploads": "three"}],
    ]
