"""A restore gives exactly the data that it names, and each command that is offered works for its reader."""

import shlex

import msgspec
import pytest
from msgspec.structs import replace

from swarmpy.features.snapshots.api.volume_field import SNAPSHOT
from swarmpy.features.snapshots.plan.owners import Owners
from swarmpy.migrations.manifests import with_stacks
from swarmpy.model.objects import ImageVolume, Release, Snapshot, SnapshotScope, VolumeSnapshot, VolumeUser
from swarmpy.model.snapshots import Manifest, SavedVolume
from swarmpy.plan.access.view import View
from swarmpy.plan.volumes.mounts import new_volume
from swarmpy.plan.volumes.saved import short_time
from swarmpy.plan.volumes.waits import for_missing
from swarmpy.state.changes import Delete, Put
from tests.api.access.conftest import STACK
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
    kept, one, two, three = reply["snapshots"]
    for item, text in ((kept, "kept"), (two, "two")):
        [command] = item["commands"]
        assert await history.restore(user, *shlex.split(command)[1:]) == {"shop_uploads": text}
        assert not item["returnable"]
    for item in (one, three):
        assert item["commands"] == [f"swarmpy stack rollback --data --at {item['id'][:12]} shop"]


async def test_each_snapshot_is_offered_by_its_own_id_even_if_its_deployment_broke_off(history):
    team = history.team
    keys = tuple((name, history.node.id) for name in history.content)
    scope = SnapshotScope(reason="release", stack="shop", release=2, volumes=keys)
    taken = [await history.take(scope), await history.take(scope)]
    release = Release(id="second", stack="shop", number=2, changed=("shop_db",), created_at=team.state.at)
    history.change(Put(release))
    _, reply = await team.admin.call("GET", "/swarmpy/v1/stacks/shop/snapshots")
    assert [(item["release"], item["returnable"], *item["commands"]) for item in reply["snapshots"]] == [
        (1, True, f"swarmpy stack rollback --data --at {key} shop") for key in taken
    ]


def forget_stacks(history):
    """Make the manifests what 0.8.0 wrote."""
    for key, manifest in history.manifests.items():
        history.manifests[key] = replace(
            manifest, volumes=tuple(replace(one, stack=None) for one in manifest.volumes)
        )


async def test_a_deployer_sees_the_number_and_size_of_its_own_volumes(history):
    await history.deploy("bank", "data", text="many more bytes")
    await history.take()
    _, output = await history.team.run(
        "swarmpy", history.team.ci, "snapshot", "ls", "--format={{.Volumes}} {{.Size}}"
    )
    assert output == "2 10B\n"


@pytest.mark.parametrize("is_recorded", [True, False])
@pytest.mark.parametrize("takes_the_name", [True, False])
async def test_the_volumes_of_a_removed_stack_stay_with_admins(history, is_recorded, takes_the_name):
    team = history.team
    users = list(team.state.users)  # no such stack is admitted while shop has a deployer
    history.change(*(Delete("user", one.id) for one in users))
    await history.deploy("shop_prod", "data", text="secret")
    keys = [await history.take(), *await history.remove("shop_prod"), await history.take()]
    history.change(*map(Put, users))
    if not is_recorded:
        forget_stacks(history)
    if takes_the_name:
        assert "restore" not in str(await history.deploy("shop", "data", "uploads", "prod_data"))
    for at in ((), *(("--at", key) for key in keys)):
        for flags in ((), ("--as", "shop_copy")):
            refusal = await history.restore(team.ci, *RESTORE, *at, *flags, "shop_prod_data")
            assert "Only an admin" in refusal
    assert await history.restore(team.admin, *RESTORE, "--at", keys[1], "shop_prod_data") == {
        "shop_prod_data": "secret"
    }
    _, listed = await team.ci.call("GET", "/swarmpy/v1/stacks/shop/snapshots")
    assert "shop_prod" not in str(listed["snapshots"])
    assert [one["name"] for one in listed["volumes"] if one["last_good_at"]] == ["shop_data", "shop_uploads"]


@pytest.mark.parametrize("is_recorded", [True, False])
async def test_a_stack_that_reuses_a_name_gets_only_the_history_of_the_volumes_that_it_has(
    history, is_recorded
):
    team = history.team
    data, uploads = await history.remove("shop")
    if not is_recorded:
        forget_stacks(history)
    assert await history.restore(team.ci, *RESTORE, "--at", uploads, "shop_uploads") == {
        "shop_uploads": "first"
    }
    await history.deploy("shop", "data", text="new")
    assert await history.restore(team.ci, *RESTORE, "--at", data, "shop_data") == {"shop_data": "first"}
    assert "Only an admin" in await history.restore(team.ci, *RESTORE, "--at", uploads, "shop_uploads")
    assert "uploads" not in str(await team.ci.call("GET", "/swarmpy/v1/snapshots"))


@pytest.mark.parametrize(
    ("name", "service", "label", "stack"),
    [
        ("acme_data", "acme_db", None, "acme"),
        ("acme_prod_data", "acme_db", "acme", "acme"),
        ("acme_prod_data", "acme_prod_db", "acme_prod", "acme_prod"),
        ("acme_prod_data", "acme_prod_db", "acme", ""),
        ("acme_prod_data", "acme_prod_db", None, ""),
        ("acme_prod_data", "", None, ""),
        ("acme_data", "bank_db", "acme", ""),
        ("/srv/acme_data", "", None, ""),
    ],
)
async def test_an_older_snapshot_gives_a_volume_a_stack_only_beyond_doubt(team, name, service, label, stack):
    entry = SavedVolume(name=name, node_id="n", node_name="n", restic_id="r", snapshot_id="s", taken_at=1)
    users = (VolumeUser(service, 1),) if service else ()
    entry = replace(entry, users=users, labels={STACK: label} if label else {})
    manifest = Manifest(id="s", cluster_id="c", taken_at=1, volumes=(entry, replace(entry, stack="recorded")))
    assert [one.stack for one in with_stacks(team.state, manifest).volumes] == [stack, "recorded"]


@pytest.mark.parametrize("how", ["moved", "left behind"])
async def test_only_the_copy_in_use_is_offered_its_last_snapshot(history, how):
    team = history.team
    await history.take()
    old = team.state.volume_on("shop_data", history.node.id)
    other = next(node for node in team.state.nodes if node.id != old.node_id)
    new = replace(new_volume(team.state, old.name, other.id), users=old.users, earlier_nodes=(old.node_id,))
    left = {"moved_to": other.id} if how == "moved" else {"left_by": old.users}
    history.change(Put(new), Put(replace(old, users=(), used_until=team.state.at, **left)))
    _, listed = await team.ci.call("GET", "/swarmpy/v1/snapshots")
    commands = {one["node"]["id"]: one["command"] for one in listed["volumes"] if one["name"] == old.name}
    assert commands[old.node_id] == ""
    assert await history.restore(team.ci, *shlex.split(commands[other.id])[1:]) == {"shop_data": "first"}


@pytest.mark.parametrize("role", ["admin", "ci"])
async def test_a_removed_volume_is_offered_to_its_deployment_and_to_a_restore_of_the_latest(history, role):
    user = getattr(history.team, role)
    await history.take()
    history.content["shop_data"] = "last"
    await history.remove("shop")
    reply = await history.deploy("shop", "data", text="empty")
    [warning] = reply["steps"][0]["warnings"]
    assert "volume shop_data was removed, so it starts empty" in warning
    assert await history.restore(user, *RESTORE, "shop_data") == {"shop_data": "last"}
    await history.take()
    [printed] = commands_in(warning)
    assert await history.restore(user, *RESTORE, "shop_data") == {"shop_data": "empty"}
    assert await history.restore(user, *printed) == {"shop_data": "last"}


async def test_the_copy_that_a_move_left_does_not_hide_a_removal(history):
    await history.take()
    await history.remove("shop")
    state = history.team.state
    other = next(node for node in state.nodes if node.id != history.node.id)
    history.change(Put(replace(new_volume(state, "shop_data", other.id), moved_to=history.node.id)))
    assert "volume shop_data was removed" in str(await history.deploy("shop", "data", text="empty"))


async def test_a_volume_that_was_never_removed_needs_no_choice(history):
    await three_snapshots(history)
    assert await history.restore(history.team.ci, *RESTORE, "shop_data") == {"shop_data": "three"}
    assert "starts empty" not in str(await history.deploy("shop", "data", "uploads", "more"))


async def test_a_deployer_is_told_the_same_way_back_for_a_missing_volume_as_an_admin(history):
    team = history.team
    await history.deploy("bank", "data")
    record = replace(team.state.volume_on("shop_data", history.node.id), missing=True)
    assert "snapshot restore" not in for_missing(team.state, record).remedy
    await history.take(failing=["bank_data"])
    view = View(team.state.users["ci"]).of(team.state)
    remedy = for_missing(view, record).remedy
    assert remedy == for_missing(team.state, record).remedy
    assert await history.restore(team.ci, *commands_in(remedy)[0]) == {"shop_data": "first"}
    seen = msgspec.json.encode([*view.snapshots, view.cluster.snapshots]).decode()
    assert not any(word in seen for word in ("bank", "/backups", "secret"))
    assert "napshot" not in (await team.run("swarmpy", team.ci, "status"))[1]


async def test_a_deployer_restores_the_volume_that_only_its_image_declares(history):
    for stack, digit in (("shop", "a"), ("billing", "b")):
        record = new_volume(history.team.state, digit * 64, history.node.id)
        users = (VolumeUser(f"{stack}_db", 1),)
        history.change(Put(replace(record, users=users, kept_for=ImageVolume(f"{stack}_db", "/data"))))
        history.content[record.name], history.labels[record.name] = stack, {}
    await history.take()
    assert await history.restore(history.team.ci, *RESTORE, "a" * 64) == {"a" * 64: "shop"}
    assert "grant" in await history.restore(history.team.ci, *RESTORE, "b" * 64)


async def test_a_viewer_is_shown_no_command(history):
    team = history.team
    await history.deploy("shop", "data")
    state = team.state
    history.change(*(Put(replace(one, state="succeeded")) for one in state.releases))
    await history.take()
    for user in ("ci", "guest", "auditor"):
        _, reply = await getattr(team, user).call("GET", "/swarmpy/v1/stacks/shop/releases")
        field = SNAPSHOT.values(team.state.at, team.state, team.state.users[user])[
            "shop_data", history.node.id
        ]
        assert field["last_good_at"]
        assert ["command" in reply["releases"][0], bool(field["command"])] == [user == "ci"] * 2


@pytest.mark.parametrize(
    ("trace", "stack"), [("", "shop"), ("release", ""), ("snapshot", ""), ("later deployer", "")]
)
async def test_a_volume_without_label_and_users_that_fits_two_stacks_needs_evidence(history, trace, stack):
    team = history.team
    users = list(team.state.users)
    history.change(*(Delete("user", one.id) for one in users if trace == "later deployer"))
    history.change(Put(replace(new_volume(team.state, "shop_prod_index", history.node.id), unclaimed=True)))
    if trace == "release":
        history.change(Put(Release(id="old", stack="shop_prod")))
    elif trace == "snapshot":
        entry = VolumeSnapshot(name="shop_prod_data", node_id=history.node.id, stack="shop_prod")
        history.change(Put(Snapshot(id="old", restic_id="r", volumes=(entry,))))
    elif trace:
        await history.take()
        history.change(*(Put(replace(one, created_at=0)) for one in users))
    assert Owners(team.state).of_volume("shop_prod_index", {}) == stack
