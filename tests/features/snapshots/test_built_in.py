"""The built-in repository: where its files go, and what becomes of them when nodes fail, fill up or lie."""

import asyncio
import hashlib
import json
import os
import subprocess
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from swarmpy.features.snapshots.adapter.files import DirectoryFiles
from swarmpy.features.snapshots.adapter.restic import keys, process
from swarmpy.features.snapshots.agent.holder import Holder
from swarmpy.features.snapshots.leader import departures
from swarmpy.features.snapshots.plan import placement
from swarmpy.features.snapshots.plan.store_problems import erased, store_risks
from swarmpy.features.snapshots.port.gateway import Grant
from swarmpy.features.snapshots.port.restic import ResticError
from swarmpy.features.snapshots.streams.repository import write_file
from swarmpy.features.snapshots.streams.store import NodeStore, measure
from swarmpy.model.commands import ConfigureSnapshots, PlaceSnapshots
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.objects import Snapshot, Volume, VolumeSnapshot, VolumeUser
from swarmpy.model.snapshots import TAG, volume_directory, within
from swarmpy.plan.volumes.saved import LOST, volume_entries
from swarmpy.sim.fakes.snapshots.files import SimFiles
from swarmpy.state.changes import Put
from tests import restic_servers as servers
from tests.features.snapshots.gateway_rig import OWN, VERSIONS, Nodes
from tests.features.snapshots.store_rig import Rig

MIB = 1 << 20


async def save(rig, directory=OWN, size=100):
    """Store one restic snapshot as a node would, and return its file's name."""
    content = os.urandom(size)
    name = f"snapshots/{hashlib.sha256(content).hexdigest()}"
    async with NodeStore(lambda: rig).session(for_nodes=bool(directory)) as session:
        await session.write(directory, "config", b"config")
        await session.write(directory, name, content)
    return name


async def listed(rig, directory=OWN):
    async with rig.store.session() as session:
        return set(await session.list(directory, "snapshots/"))


def small(*names):
    rig = Rig(*names)
    for files in rig.files.values():
        files.capacity = 100 * MIB
    return rig


def labels(find, rig):
    facts = SimpleNamespace(state=rig.state, now=rig.time)
    return [problem.label for problem in find(facts)]


@pytest.mark.parametrize("kind", ["real", "fake"])
async def test_the_contract_of_stored_files(kind, tmp_path):
    files = DirectoryFiles(tmp_path / "snapshots") if kind == "real" else SimFiles()
    assert await files.list("") == {}
    capacity, free = await files.space()
    assert 0 < free <= capacity
    for path in ("c/config", "c/data/ab/abc", "c/config"):
        await files.write(path, path.encode())
    assert {name: file.size for name, file in (await files.list("c")).items()} == {
        "config": 8,
        "data/ab/abc": 13,
    }
    assert list(await files.list("c/data/")) == ["ab/abc"]
    assert await files.read("c/config") == b"c/config"
    for _ in range(2):
        await files.remove("c/data/ab/abc")
    with pytest.raises(FileNotFoundError):
        await files.read("c/data/ab/abc")
    assert list(await files.list("")) == ["c/config"]


@pytest.mark.parametrize(
    ("nodes", "writer", "holders"),
    [
        (["m1"], "m1", {"m1"}),
        (["m1", "w1"], "m1", {"m1", "w1"}),
        (["m1", "w1"], "w1", {"m1"}),
        (["m1", "w1", "w2"], "m1", {"w1", "w2"}),
        (["m1", "w1", "w2"], "w1", {"m1", "w2"}),
    ],
)
async def test_a_directory_goes_to_two_other_nodes_and_never_to_the_worker_with_its_key(
    nodes, writer, holders
):
    rig = Rig(*nodes)
    directory = volume_directory("cluster", writer, "data")
    await save(rig, directory)
    await save(rig, "")
    assert await rig.tend()
    assert rig.placed(directory) == rig.having(directory) == holders
    assert "m1" in rig.placed("")
    assert len(rig.placed("")) == min(len(nodes), 2)
    assert ("Snapshots on the same machine" in labels(store_risks, rig)) == (len(nodes) == 1)


async def test_a_bind_mount_has_a_directory_too():
    rig = Rig("m1", "w1")
    directory = volume_directory("cluster", "w1", "/srv/my files")
    assert {await save(rig, directory)} == await listed(rig, directory)


async def test_directories_are_spread_over_the_nodes():
    rig = Rig("m1", *(f"w{number}" for number in range(1, 10)))
    for number in range(20):
        await save(rig, volume_directory("cluster", "w1", f"v{number}"))
    counts = [sum(name in item.holders for item in rig.state.snapshot_placements) for name in rig.files]
    assert sorted(counts)[1:] == [4] * 5 + [5] * 4


async def test_a_node_that_joins_gets_a_copy():
    rig = Rig("m1")
    directory = volume_directory("cluster", "m1", "data")
    await save(rig, directory)
    await save(rig, "")
    rig.join("w1")
    await rig.tend()
    assert rig.placed("") == rig.placed(directory) == {"m1", "w1"}
    assert rig.files["w1"].stored.keys() == rig.files["m1"].stored.keys()


async def test_with_two_nodes_the_snapshots_go_to_the_node_that_the_volume_left():
    rig = Rig("m1", "w1")
    await save(rig)
    users = (VolumeUser(service="db", slot=1),)
    rig.change(Put(Volume(id="moved", name="data", node_id="m1", users=users, earlier_nodes=("w1",))))
    assert "Snapshots on the same machine" in labels(store_risks, rig)
    await rig.tend()
    assert rig.having(OWN) == {"m1", "w1"}


@pytest.mark.parametrize("fate", ["removed", "down", "written to"])
async def test_a_lost_holder_is_replaced_but_a_reboot_copies_nothing(fate):
    rig = Rig("m1", "w1", "w2", "w3")
    names = {await save(rig)}
    before = rig.placed(OWN)
    rig.set_state(lost := max(before), NodeState.DOWN)
    assert not await rig.tend()
    assert rig.placed(OWN) == rig.having(OWN) == before
    if fate == "removed":
        rig.remove(lost)
    elif fate == "down":
        rig.wait(placement.GRACE)
    else:
        names.add(await save(rig))
    await rig.tend()
    assert rig.placed(OWN) == {"m1", "w2", "w3"} - {lost}
    rig.set_state(min(before), NodeState.DOWN)
    assert await listed(rig) == names


async def test_a_holder_that_returns_loses_its_copy_once_there_are_two_others():
    rig = Rig("m1", "w1", "w2", "w3")
    await save(rig)
    rig.set_state(lost := max(rig.placed(OWN)), NodeState.DOWN)
    await save(rig)
    await rig.tend()
    rig.set_state(lost, NodeState.READY)
    await rig.tend()
    assert lost not in rig.having(OWN)
    assert len(rig.having(OWN)) == 2


async def test_an_outdated_copy_is_better_than_none():
    rig = Rig("m1", "w1", "w2")
    first = await save(rig)
    rig.set_state("w2", NodeState.DOWN)
    await save(rig)
    rig.set_state("w2", NodeState.READY)
    rig.remove("m1")
    assert await listed(rig) == {first}
    assert {await save(rig), first} == await listed(rig)


@pytest.mark.parametrize("fate", ["return", "are removed"])
async def test_without_any_holder_snapshots_begin_again_only_once_those_are_removed(fate):
    rig = Rig("m1", "w1", "w2", "w3", "w4")
    old = await save(rig)
    for name in (holders := rig.placed(OWN)):
        rig.set_state(name, NodeState.DOWN)
    with pytest.raises(ResticError, match="cannot be reached"):
        await rig.store.repositories()
    rig.wait(placement.GRACE)
    await rig.tend()
    assert await rig.store.repositories() == {}, "other volumes no longer wait"
    with pytest.raises(ResticError, match="swarmpy node rm"):
        await save(rig)
    for name in holders:
        if fate == "return":
            rig.set_state(name, NodeState.READY)
        else:
            rig.remove(name)
    new = await save(rig)
    await rig.tend()
    assert await listed(rig) == ({old, new} if fate == "return" else {new})


async def test_an_outdated_copy_does_not_displace_holders_that_are_down():
    rig = Rig("m1", "w1", "w2")
    names = {await save(rig)}
    rig.set_state("w2", NodeState.DOWN)
    names.add(await save(rig))
    rig.set_state("w2", NodeState.READY)
    rig.set_state("m1", NodeState.DOWN)
    rig.wait(placement.GRACE)
    await rig.tend()
    rig.set_state("m1", NodeState.READY)
    await rig.tend()
    assert await listed(rig) == names


async def test_a_drain_leaves_snapshots_alone():
    rig = Rig("m1", "w1", "w2", "w3")
    await save(rig)
    before = rig.placed(OWN)
    for name in before:
        rig.change(Put(replace(rig.state.nodes[name], spec=json.dumps({"Availability": "drain"}))))
        await rig.tend()
        assert rig.having(OWN) == before


async def depart(leaving, name):
    """Ask as a leaving node does. Return whether it had to wait."""
    has_waited = False
    while await leaving.hand_over(name):
        has_waited = True
        await asyncio.sleep(0)
    return has_waited


@pytest.mark.parametrize("together", [False, True])
async def test_the_holders_leave_and_the_last_hands_over(together):
    rig = Rig("m1", "w1", "w2")
    directory = volume_directory("cluster", "m1", "data")
    names = {await save(rig, directory)}
    await save(rig, "")
    leaving = departures.Departures(rig, lambda: 0)
    assert not await depart(leaving, "w1")
    if not together:
        rig.remove("w1")
    assert await depart(leaving, "w2")
    for name in {node.id for node in rig.state.nodes} - {"m1"}:
        rig.remove(name)
    assert await listed(rig, directory) == names


async def test_a_hand_over_waits_for_a_snapshot_and_is_refused_without_room(monkeypatch):
    monkeypatch.setattr(departures, "IDLE_POLL_INTERVAL", 0)
    rig = small("m1", "w1", "w2")
    directory = volume_directory("cluster", "m1", "data")
    await save(rig, directory, 10 * MIB)
    rig.remove("w1")
    rig.files["m1"].others = 80 * MIB
    leaving = departures.Departures(rig, lambda: 0)
    with pytest.raises(FailedPrecondition, match="only node w2 has the snapshots of data, and no other node"):
        await depart(leaving, "w2")
    rig.files["m1"].others = 0
    rig.change(Put(Snapshot(id="run")))
    for _ in range(200):
        assert await leaving.hand_over("w2")
        await asyncio.sleep(0)
    await save(rig, directory)
    rig.change(Put(Snapshot(id="run", state="complete")))
    await depart(leaving, "w2")
    rig.remove("w2")
    assert len(await listed(rig, directory)) == 2


async def test_a_snapshot_on_no_node_of_the_cluster_is_not_the_last_good_one():
    rig = Rig("m1", "w1", "w2")
    directory = volume_directory("cluster", "m1", "data")
    await save(rig, directory)
    entry = VolumeSnapshot(name="data", node_id="m1", taken_at=1, restic_id="r", directory=directory)
    rig.change(Put(Snapshot(id="run", state="complete", restic_id="m", volumes=(entry,))))
    rig.remove("w1")
    rig.set_state("w2", NodeState.DOWN)
    assert volume_entries(rig.state)["data", "m1"] == entry
    rig.remove("w2")
    assert volume_entries(rig.state)["data", "m1"] == replace(entry, taken_at=0, restic_id="", error=LOST)


async def test_a_copy_is_not_recorded_while_a_snapshot_writes():
    rig = Rig("m1", "w1")
    await save(rig)
    rig.join("w2")
    rig.change(Put(Snapshot(id="run")))
    await rig.tend()
    with pytest.raises(FailedPrecondition):
        await rig.submit(
            PlaceSnapshots(directory=OWN, previous=("m1",), holders=("m1", "w2"), when_idle=True)
        )
    assert rig.placed(OWN) == {"m1"}


async def test_a_former_leader_erases_nothing_that_was_written_since():
    rig = Rig("m1", "w1")
    earlier = rig.state
    await save(rig)
    with pytest.raises(ResticError, match="written to meanwhile"):
        async with rig.store.session() as session:
            await session.erase(earlier, OWN, ["m1"])
    assert rig.having(OWN)


@pytest.mark.parametrize("liar", ["m1", "w2"])
@pytest.mark.parametrize("lie", ["hides", "changes"])
async def test_one_holder_can_neither_hide_nor_change_a_file(liar, lie):
    rig = Rig("m1", "w1", "w2")
    name = await save(rig)
    stored, path = rig.files[liar].stored, f"cluster/{OWN}/{name}"
    content, _ = stored.pop(path)
    if lie == "changes":
        stored[path] = b"x", 0
    assert await listed(rig) == {name}
    async with rig.store.session() as session:
        assert await session.read(OWN, name) == content
    await rig.tend()
    assert stored[path][0] == content


async def test_a_worker_that_claims_to_be_full_shortens_no_history():
    rig = small("m1", "w1", "w2")
    await save(rig, size=10 * MIB)
    rig.files["w2"].capacity = 44 * MIB
    assert [share.sizes for share in (await measure(rig)).shares] == [{}]


@pytest.mark.parametrize("name", ["../config", "snapshots/../../x", "other/file"])
async def test_a_node_stores_only_a_repositorys_files(name):
    rig = Rig("m1")
    with pytest.raises(ResticError, match="not a file of a repository"):
        async with rig.store.session() as session:
            await session.write("", name, b"x")


@pytest.mark.parametrize(
    ("others", "uploads", "limit"), [(0, [26], 25), (0, [24, 24, 3], 50), (75, [9, 2], 10)]
)
async def test_an_upload_adds_a_quarter_at_most_and_stops_at_half_and_at_the_threshold(
    others, uploads, limit
):
    rig = small("m1", "w1")
    rig.files["m1"].others = others * MIB
    for size in uploads[:-1]:
        await save(rig, size=size * MIB)
    with pytest.raises(ResticError, match=f"no room: snapshots may take {limit} MiB"):
        await save(rig, size=uploads[-1] * MIB)
    await save(rig, "")  # a manifest, or the lock with which retention frees space
    (share,) = (await measure(rig)).shares
    assert share.refused[OWN].added // MIB == uploads[-1]


async def test_uploads_that_share_a_session_are_counted_apart():
    rig = small("m1", "w1")
    async with rig.store.session(for_nodes=True) as session:
        for name in ("a", "b"):
            await session.write(OWN, f"locks/{name}", b"lock")
            await session.write(OWN, f"data/{name}", bytes(20 * MIB))
            await session.remove(OWN, f"locks/{name}")
    assert len(rig.files["m1"].stored) == 2


async def test_both_holders_keep_their_copies_while_an_upload_is_past_the_share():
    rig = small("m1", "w1", "w2")
    for _ in range(2):
        await save(rig, size=20 * MIB)
    await rig.tend()
    assert rig.placed(OWN) == rig.having(OWN) == {"m1", "w2"}


@pytest.mark.parametrize("size", [MIB, 20 * MIB])
async def test_every_manager_has_the_manifests(size):
    rig = Rig("m1", "m2", "m3", "w1")
    names = {await save(rig, "", size=size)}
    assert rig.placed("") == {"m1", "m2", "m3"}
    rig.set_state("m3", NodeState.DOWN)
    names.add(await save(rig, ""))
    rig.set_state("m3", NodeState.READY)
    rig.join("m4", "m5")
    assert "Manager without the manifests" in labels(store_risks, rig)
    await rig.tend()
    assert rig.placed("") == {"m1", "m2", "m3", "m4", "m5"}
    for lost in ("m1", "m2", "m4", "m5"):
        rig.set_state(lost, NodeState.DOWN)
    assert await listed(rig, "") == names


async def test_a_filling_disk_hands_its_copies_over():
    rig = small("m1", "w1", "w2", "w3")
    await save(rig, size=10 * MIB)
    full = max(rig.placed(OWN))
    rig.files[full].others = 80 * MIB
    await rig.tend()
    assert rig.having(OWN) == rig.placed(OWN) == {"m1", "w2", "w3"} - {full}


async def test_the_only_copy_is_left_to_retention_until_the_disk_is_almost_full():
    rig = small("m1", "w1")
    await save(rig, size=10 * MIB)
    rig.files["m1"].others = 80 * MIB
    await rig.tend()
    (share,) = (await measure(rig)).shares
    assert share.sizes[OWN] > share.ceiling == 5 * MIB
    assert not labels(erased, rig)
    rig.files["m1"].others = 86 * MIB
    rig.change(Put(Snapshot(id="run")))  # it waits for no snapshot
    await rig.tend()
    assert not rig.having(OWN)
    assert labels(erased, rig) == ["Snapshots erased"]


@pytest.mark.parametrize(("size", "holders"), [(MIB, {"m1", "w1"}), (20 * MIB, {"m1"})])
async def test_only_a_small_main_repository_stays_on_a_full_disk(size, holders):
    rig = small("m1", "w1")
    await save(rig, "", size=size)
    assert (await measure(rig)).space == {"": 2 * (size + len("config"))}
    rig.files["w1"].others = 98 * MIB - size
    await rig.tend()
    assert rig.placed("") == {name for name, files in rig.files.items() if files.stored} == holders
    assert ("Manifests on one machine" in labels(store_risks, rig)) == (len(holders) == 1)


async def test_a_directory_without_snapshots_is_deleted():
    rig = Rig("m1", "w1", "w2")
    name = await save(rig)
    async with rig.store.session() as session:
        await session.remove(OWN, name)
    await rig.tend()
    assert not rig.state.snapshot_placements
    assert not rig.having(OWN)


async def test_the_files_outlast_the_end_of_their_use_by_a_week():
    rig = Rig("m1", "w1", "w2")
    await save(rig)
    await save(rig, "")
    await rig.submit(ConfigureSnapshots(settings=None))
    for left in (True, False):
        rig.wait(placement.LIFETIME)
        await rig.tend()
        assert any(files.stored for files in rig.files.values()) == left


async def test_a_restored_cluster_takes_over_what_its_nodes_have():
    rig = Rig("m1", "w1", "w2")
    earlier = rig.state
    name = await save(rig)
    rig.state = earlier.with_changes([], rig.state.version + 1, rig.time)
    await rig.submit(ConfigureSnapshots(settings=replace(earlier.cluster.snapshots, suspended=True)))
    assert await listed(rig) == {name}
    await rig.tend()
    assert rig.placed(OWN) == {"m1", "w2"}


@pytest.mark.restic
@pytest.mark.parametrize("version", VERSIONS)
async def test_with_real_restic(version, tmp_path, monkeypatch):
    if version == "recent":
        monkeypatch.setattr(process, "PATH", f"{servers.TOOLS}:{process.PATH}")
    rig = Rig("m1", "w1", "w2", files=lambda name: DirectoryFiles(tmp_path / f"files-{name}"))
    nodes = Nodes(tmp_path)
    restic = nodes.manager = nodes.manager.in_cluster(lambda: rig)
    assert await restic.snapshots(rig.storage) == []
    with pytest.raises(ResticError, match="repository is missing") as missing:
        await restic.identify(rig.storage)
    assert "127.0.0.1" not in str(missing.value)
    await restic.init(rig.storage)
    with pytest.raises(ResticError, match="already has a key"):
        await restic.init(rig.storage)
    await write_file(restic, rig.storage, "file", b"manifest", "ours", (TAG,))
    first = await nodes.save(rig.storage)
    (nodes.data / "file").write_bytes(content := os.urandom(100_000))
    second = await nodes.save(rig.storage, parent=first)

    rig.set_state("m1", NodeState.DOWN)
    found = await nodes.repositories(rig.storage)
    assert await found.repair(lambda _: None) == await found.forget({first}) == []
    assert await found.prune([OWN], repack=True) == await found.check(lambda *_: None, (1, 1)) == []
    assert await nodes.restored(Grant(rig.storage, OWN, restore=second)) == content

    command = [
        "restic",
        "--no-cache",
        "--no-lock",
        f"--repo={tmp_path}/files-w2/cluster/{OWN}",
        "dump",
        "latest",
    ]
    env = {"PATH": process.PATH, "RESTIC_PASSWORD": within(rig.storage, OWN).password}
    assert subprocess.check_output([*command, "/_data/file"], env=env) == content
    config = json.loads(subprocess.check_output([*command[:-2], "cat", "config"], env=env))
    assert config["version"] == 2
    assert config["id"] != await restic.identify(rig.storage)
    assert await restic.master_key(within(rig.storage, OWN)) != await restic.master_key(rig.storage)
    rig.set_state("w2", NodeState.DOWN)
    with pytest.raises(ResticError, match="cannot be reached"):
        await restic.identify(within(rig.storage, OWN))


@pytest.mark.restic
async def test_a_repair_visits_only_the_repositories_that_have_changed(tmp_path):
    async def visited():
        names = []
        assert await (await nodes.repositories(rig.storage)).repair(names.append) == []
        return names

    rig = Rig("m1", "w1", "w2", files=lambda name: DirectoryFiles(tmp_path / f"files-{name}"))
    nodes = Nodes(tmp_path)
    nodes.manager = nodes.manager.in_cluster(lambda: rig)
    await nodes.save(rig.storage)
    assert await visited()
    assert not await visited()
    indexes = list(tmp_path.glob(f"files-*/cluster/{OWN}/index/*"))
    for path in indexes:
        path.write_bytes(b"cut short")
    assert await visited()
    assert indexes
    assert not [path for path in indexes if path.exists()]


@pytest.mark.restic
@pytest.mark.parametrize("version", VERSIONS)
async def test_an_upload_without_room_ends_at_the_refusal(version, tmp_path, monkeypatch):
    async def counted(holder, request, path, content):
        uploads.append(request.name)
        await write(holder, request, path, content)

    if version == "recent":
        monkeypatch.setattr(process, "PATH", f"{servers.TOOLS}:{process.PATH}")
    uploads, write = [], Holder._write
    monkeypatch.setattr(Holder, "_write", counted)
    rig = Rig("m1")
    rig.files["m1"].capacity = 2 * MIB
    nodes = Nodes(tmp_path)
    nodes.manager = nodes.manager.in_cluster(lambda: rig)
    with pytest.raises(ResticError, match="interrupted"):
        await nodes.save(rig.storage)
    assert "no room" in nodes.access.error
    packs = [name for name in uploads if name.startswith("data/")]
    assert 0 < len(packs) == len(set(packs)), "restic has repeated nothing"


@pytest.mark.parametrize(("release", "version"), [("0.12.1", 1), ("0.13.0", 1), ("0.14.0", 2), ("1.0.0", 2)])
async def test_a_repository_has_the_format_of_the_installed_restic(release, version, tmp_path, monkeypatch):
    (tmp_path / "restic").write_text(f"#!/bin/sh\necho restic {release} compiled with go1.19.8\n")
    (tmp_path / "restic").chmod(0o700)
    monkeypatch.setattr(process, "PATH", str(tmp_path))
    assert await process.repository_version() == version


def test_only_irreducible_polynomials_are_chosen(monkeypatch):
    """Trial division is the oracle, at a degree where that is quick."""

    def divides(divisor, rest):
        while rest.bit_length() >= divisor.bit_length():
            rest ^= divisor << rest.bit_length() - divisor.bit_length()
        return not rest

    assert len({keys.random_polynomial() for _ in range(3)}) == 3
    monkeypatch.setattr(keys, "_DEGREE", 11)
    for candidate in range(1 << 11, 1 << 12):
        assert keys.is_irreducible(candidate) != any(divides(one, candidate) for one in range(2, 1 << 6))
