"""Membership changes under faults, as scripted scenarios that must converge afterwards."""

import asyncio
import copy
from typing import Any

import pytest

from swarmpy.adapters.raft import RaftLog
from swarmpy.adapters.raft.consensus.core import Core
from swarmpy.model.lifecycle import Role
from swarmpy.node import record
from swarmpy.ports import RaftError, RaftMember, RaftRole, RemoteError, TransportError
from swarmpy.sim.fakes.disk import SimDisk
from swarmpy.sim.faults.base import take_down
from swarmpy.sim.runs import first_violation
from swarmpy.sim.scenarios.cluster import ClusterScenario
from tests.sim.scenarios.scripted import (
    ensure_role,
    is_worker,
    roles,
    run_scenario,
    running_tasks,
    until,
)
from tests.sim.selection import sweep

pytestmark = pytest.mark.slow
FAULTS = ("join-worker", "join-manager", "crash-joining", "promote", "demote", "crash-promoted", "crash-demoted",
          "demote-leader", "role-flips", "transfer", "leave", "remove-node", "remove-lost", "wipe", "amnesia")  # fmt: skip


@pytest.mark.parametrize("seed", sweep(range(3), sharded=2))
def test_survives_membership_faults(seed: int) -> None:
    broken = first_violation("cluster", [seed], faults=FAULTS)
    assert broken is None, f"seed {broken.seed}: {broken.violation}"


def test_agent_without_local_state_finds_current_managers() -> None:
    """Regression: it fell back to the managers from when it joined, which may all be gone."""

    async def scene(cluster: ClusterScenario) -> None:
        first, worker = cluster.sim.machines["m1"], cluster.sim.machines["w1"]
        await cluster.operator.set_role(cluster.operator.node_of(first), "worker")
        await until(cluster, lambda: is_worker(cluster, first))
        take_down(worker, power=False)
        worker.storage.erase("agent/tasks")

    run_scenario(scene)


def test_promotion_after_incomplete_demotion(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Regression: a node was demoted and promoted again while its disk was full. Its log was deleted but its
    record still listed one, so it never became a manager again.
    """
    write, refused = SimDisk.replace, list[str]()

    def replace(disk: SimDisk, path: str, data: bytes | bytearray) -> None:
        if path == record.FILE and full:
            refused.append(path)
            raise OSError("disk full")
        write(disk, path, data)

    monkeypatch.setattr(SimDisk, "replace", replace)
    full = False

    async def scene(cluster: ClusterScenario) -> None:
        nonlocal full
        box = cluster.sim.machines["m3"]
        node_id = cluster.operator.node_of(box)
        full = True
        await cluster.operator.set_role(node_id, "worker")
        await until(cluster, lambda: bool(refused))
        await cluster.operator.set_role(node_id, "manager")
        await asyncio.sleep(5)
        full = False
        await until(cluster, lambda: roles(cluster, box) == [RaftRole.FOLLOWER])

    run_scenario(scene)


@pytest.mark.parametrize("full", [False, True])
def test_missed_demotion_and_promotion_yields_new_member_id(full: bool) -> None:
    """Regression: the node came back with a manager certificate and a removed member ID, and stayed idle."""

    async def scene(cluster: ClusterScenario) -> None:
        box = cluster.sim.machines["m3"]
        node_id = cluster.operator.node_of(box)
        if full:
            box.storage.capacity = box.storage.used
        else:
            take_down(box, power=False)
        await ensure_role(cluster, box, "worker")
        await until(cluster, lambda: cluster.latest.nodes[node_id].role is Role.WORKER)
        await asyncio.sleep(2)
        await ensure_role(cluster, box, "manager")
        await asyncio.sleep(2)
        box.storage.capacity = None
        box.start()
        await until(cluster, lambda: roles(cluster, box) == [RaftRole.FOLLOWER])

    run_scenario(scene)


def test_log_is_recorded_before_joining_after_failed_start(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Otherwise the node could rejoin and vote twice after losing its journal."""
    start, failed = RaftLog.start, list[str]()

    async def start_later(log: Any) -> None:
        if not failed:
            failed.append("once")
            log.failure = "disk full"
            raise OSError("disk full")
        await start(log)

    async def scene(cluster: ClusterScenario) -> None:
        box = cluster.sim.machines["w1"]
        monkeypatch.setattr(RaftLog, "start", start_later)
        await ensure_role(cluster, box, "manager")
        await until(cluster, lambda: roles(cluster, box) == [RaftRole.FOLLOWER])
        assert failed
        assert box.program_state["node"]._member.record.has_log

    run_scenario(scene)


def test_slow_promotion_does_not_block_demotion(monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression: no membership change proceeded while a learner was catching up."""
    caught_up = Core.is_caught_up

    async def scene(cluster: ClusterScenario) -> None:
        joins, leaves = cluster.sim.machines["w1"], cluster.sim.machines["m3"]
        member_id = cluster.operator.node_of(joins)
        monkeypatch.setattr(
            Core, "is_caught_up", lambda core, item: item != member_id and caught_up(core, item)
        )
        await ensure_role(cluster, joins, "manager")
        await until(cluster, lambda: roles(cluster, joins) == [RaftRole.LEARNER])
        await ensure_role(cluster, leaves, "worker")
        await until(cluster, lambda: is_worker(cluster, leaves), 6)
        await ensure_role(cluster, joins, "worker")
        await until(cluster, lambda: is_worker(cluster, joins), 6)
        monkeypatch.undo()

    run_scenario(scene)


def test_demotion_during_promotion_leaves_no_raft_member(monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression: the member was added between the scan for members to remove and the role change."""
    add, begun = RaftLog.add_member, list[str]()

    async def scene(cluster: ClusterScenario) -> None:
        box = cluster.sim.machines["w1"]
        node = cluster.operator.node_of(box)

        async def late(log: RaftLog, member: RaftMember, *, timeout: float = 30.0) -> None:
            if not begun:
                begun.append(member.id)
                cluster.operator.spawn(cluster.operator.set_role(node, "worker"))
                while cluster.latest_state().nodes[node].view.role != "worker":
                    await asyncio.sleep(0.0001)
                await asyncio.sleep(0.0005)
            await add(log, member, timeout=timeout)

        monkeypatch.setattr(RaftLog, "add_member", late)
        cluster.operator.spawn(cluster.operator.set_role(node, "manager"))
        await until(cluster, lambda: bool(begun))
        await until(cluster, lambda: is_worker(cluster, box))

    run_scenario(scene)


def test_reverted_demotion_keeps_raft_member(monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression: a demotion queued behind another node's promotion ran although it had been reverted."""
    add, held = RaftLog.add_member, list[str]()

    async def late(log: RaftLog, member: RaftMember, *, timeout: float = 30.0) -> None:
        if not member.voter and not held:
            held.append(member.id)
            await asyncio.sleep(4)
        await add(log, member, timeout=timeout)

    async def scene(cluster: ClusterScenario) -> None:
        box = next(
            box for box in cluster.sim.machines.values() if box.role == "manager" and not box.is_leader()
        )
        log = cluster.log_of(box)
        assert log is not None
        monkeypatch.setattr(RaftLog, "add_member", late)
        await ensure_role(cluster, cluster.sim.machines["w1"], "manager")
        await until(cluster, lambda: bool(held))
        await ensure_role(cluster, box, "worker")
        await asyncio.sleep(1)
        await ensure_role(cluster, box, "manager")
        await asyncio.sleep(10)
        assert cluster.log_of(box) is log

    run_scenario(scene)


def test_reverted_role_change_is_not_awaited() -> None:
    """Regression: a node that briefly reached no manager kept requesting a worker certificate."""

    async def scene(cluster: ClusterScenario) -> None:
        box = cluster.sim.machines["m3"]
        member = box.program_state["node"]._member
        renew = member._renewal.renew

        async def later() -> None:
            raise TransportError("no manager is reachable")

        member._renewal.renew = later
        await ensure_role(cluster, box, "worker")
        await until(cluster, lambda: member._role == "worker")
        await ensure_role(cluster, box, "manager")
        await until(cluster, lambda: member._role == "manager")
        member._renewal.renew = renew
        await until(cluster, lambda: roles(cluster, box) == [RaftRole.FOLLOWER])

    run_scenario(scene)


def test_stop_during_promotion_leaves_no_manager_running() -> None:
    """Regression: a manager that had started but was not yet recorded kept running beside the next one."""

    async def scene(cluster: ClusterScenario) -> None:
        box = cluster.sim.machines["w1"]
        node, started = box.program_state["node"], list[Any]()

        async def slow_disk(log: Any) -> None:
            started.append(log)
            await asyncio.sleep(60)

        node._member._raft_member.record_log_exists = slow_disk
        await ensure_role(cluster, box, "manager")
        await until(cluster, lambda: bool(started))

        async def end() -> str:
            await node.stop()
            return ""

        await cluster.operator.run_on(box, end(), "ends")
        assert started[0].status().role is RaftRole.STOPPED
        take_down(box, power=False)

    run_scenario(scene)


def test_stopped_log_fails_waiters_with_error() -> None:
    """Regression: stopping a demoted manager's log cancelled the requests in progress."""
    seen: list[BaseException | None] = []

    async def scene(cluster: ClusterScenario) -> None:
        box = cluster.sim.machines["m2"]
        log = cluster.log_of(box)
        assert log is not None
        waiting = cluster.sim.loop.spawn(box.process, log.wait_applied(1 << 40, timeout=60.0))
        await cluster.operator.set_role(cluster.operator.node_of(box), "worker")
        await until(cluster, lambda: is_worker(cluster, box))
        await asyncio.wait({waiting}, timeout=5.0)
        assert waiting.done()
        seen.append(None if waiting.cancelled() else waiting.exception())

    run_scenario(scene)
    assert isinstance(seen[0], RaftError)


def test_demoted_manager_is_denied_manager_rpcs() -> None:
    """Its certificate keeps the manager role until renewal, so the leader must check the cluster state."""
    answers: list[tuple[str, str]] = []

    async def scene(cluster: ClusterScenario) -> None:
        box = cluster.sim.machines["m3"]
        node_id, transport = cluster.operator.node_of(box), box.program_state["wires"][-1]

        async def ask() -> None:
            leader = next(box for box in cluster.sim.running if box.is_leader())
            with pytest.raises(RemoteError) as refused:
                await transport.call(leader.address, "control.submit", {})
            answers.append((transport.identity.role, refused.value.code))

        cluster.operator.spawn(cluster.operator.demote(node_id))
        while cluster.latest_state().nodes[node_id].role.api_name == "manager":
            await asyncio.sleep(0.0005)
        await asyncio.wait({cluster.sim.loop.spawn(box.process, ask())}, timeout=20.0)

    run_scenario(scene)
    assert answers == [("manager", "PermissionDenied")]


@pytest.mark.parametrize(
    ("wanted", "share"),
    [("node.json", 0.3), ("node.json", 0.97), ("pki/identity.sealed", 0.5), ("raft/journal/", 0.1),
     ("raft/journal/", 0.5), ("agent/tasks", 0.5)],
)  # fmt: skip
def test_corrupt_data_is_never_served(wanted: str, share: float) -> None:
    """The node refuses to start with recovery advice, or discards the file if it is only a cache. The other
    managers continue, and the machine recovers by rejoining with an empty disk.
    """
    said: list[str] = []

    async def scene(cluster: ClusterScenario) -> None:
        box = cluster.sim.machines["m2"]
        await asyncio.sleep(1.0)
        take_down(box, power=False)
        path = next(path for path in sorted(box.storage.live, reverse=True) if path.startswith(wanted))
        box.storage.flip_bits(path, int(len(box.storage.live[path].data) * share), 4)
        box.disk_corrupted = True
        box.start()
        await until(cluster, lambda: bool(box.fatal_error or box.program_state.get("joined")))
        said.append(box.fatal_error)
        other = cluster.control(cluster.sim.machines["m1"])
        assert other is not None
        await other.read_state()

    cluster = run_scenario(scene)
    if wanted == "agent/tasks":
        assert said == [""]
    elif wanted != "raft/journal/" or said != [""]:  # corruption in unread padding may go undetected
        assert "join" in said[0]
        assert cluster.sim.machines["m2"].storage.generation == 1


def test_paused_node_does_not_block_update() -> None:
    """Regression (seed 1): pausing a node during its part of a global service update blocked all others."""
    broken = first_violation("cluster", [1])
    assert broken is None, f"{broken.violation}"


@pytest.mark.parametrize("name", ["w1", "m1"])
def test_announced_restart_gets_30_second_grace(name: str) -> None:
    """This includes the leader. Without the announcement, a node is down after 10 s and its tasks move."""

    async def scene(cluster: ClusterScenario) -> None:
        before = await running_tasks(cluster, 8)
        box = cluster.sim.machines[name]
        assert cluster.operator.node_of(box) in before.values()
        await cluster.operator.stop_daemon(box)
        await asyncio.sleep(25)
        assert await running_tasks(cluster, 8) == before
        box.start()
        await until(cluster, lambda: bool(box.program_state.get("joined")))
        await asyncio.sleep(5)
        assert await running_tasks(cluster, 8) == before
        assert not cluster.latest.nodes[cluster.operator.node_of(box)].status.grace_until

    run_scenario(scene)


@pytest.mark.parametrize("dead", ["m1", "m2", "m3"])
def test_restart_announcement_survives_dead_manager(dead: str) -> None:
    async def scene(cluster: ClusterScenario) -> None:
        await running_tasks(cluster, 8)
        take_down(cluster.sim.machines[dead], power=True)
        await asyncio.sleep(10)
        before = await running_tasks(cluster, 8)
        await cluster.operator.stop_daemon(cluster.sim.machines["w1"])
        await asyncio.sleep(15)
        assert await running_tasks(cluster, 8) == before

    run_scenario(scene)


def test_node_is_down_after_restart_grace_expires() -> None:
    async def scene(cluster: ClusterScenario) -> None:
        await running_tasks(cluster, 8)
        lost = cluster.operator.node_of(cluster.sim.machines["w1"])
        await cluster.operator.stop_daemon(cluster.sim.machines["w1"])
        await asyncio.sleep(32)
        assert lost not in (await running_tasks(cluster, 8)).values()

    run_scenario(scene)


@pytest.mark.parametrize(("name", "seat"), [("m3", ".2"), ("w1", ".1")])
def test_restored_disk_rejoins_with_new_member_id(name: str, seat: str) -> None:
    """Regression: it reused a later voter ID with an empty log, and the leader counted it indefinitely."""

    async def scene(cluster: ClusterScenario) -> None:
        box = cluster.sim.machines[name]
        platter = box.storage
        take_down(box, power=False)
        kept = copy.deepcopy((platter.live, platter.durable, platter.directories))
        box.start()
        await until(cluster, lambda: bool(box.program_state.get("joined")))
        if name == "m3":
            await until(cluster, lambda: roles(cluster, box) == [RaftRole.FOLLOWER])
            await ensure_role(cluster, box, "worker")
            await until(cluster, lambda: is_worker(cluster, box))
            await asyncio.sleep(2)
        await ensure_role(cluster, box, "manager")
        await until(cluster, lambda: roles(cluster, box) == [RaftRole.FOLLOWER])
        take_down(box, power=False)
        platter.live, platter.durable, platter.directories = kept
        platter.pending = []
        cluster.raft_checker.forget(box)
        box.start()
        log = cluster.log_of(cluster.sim.machines["m1"])
        assert log is not None
        await until(
            cluster,
            lambda: any(member.id.endswith(seat) and member.voter for member in log.status().members),
            60,
        )
        await until(cluster, lambda: roles(cluster, box) == [RaftRole.FOLLOWER])

    run_scenario(scene)


def test_single_leader_persists_new_member_before_commit() -> None:
    async def scene(cluster: ClusterScenario) -> None:
        first, *others = (cluster.sim.machines[name] for name in ("m1", "m2", "m3"))
        for box in others:
            await ensure_role(cluster, box, "worker")
            await until(cluster, lambda: is_worker(cluster, box))  # noqa: B023 - awaited immediately
        node = cluster.operator.node_of(others[0])
        cluster.operator.spawn(cluster.operator.set_role(node, "manager"))
        log = cluster.log_of(first)
        assert log is not None
        while len(log.status().members) == 1:
            await asyncio.sleep(0.0001)
        take_down(first, power=True)
        first.start()

    run_scenario(scene)


@pytest.mark.parametrize("seconds", [0, 0.001, 0.002, 0.005])
@pytest.mark.parametrize("power", [True, False])
def test_second_manager_recovers_from_crash_while_becoming_voter(seconds: float, power: bool) -> None:
    """Regression: the first manager needed its vote, but its own log did not list it as a voter, so neither
    could be elected.
    """

    async def scene(cluster: ClusterScenario) -> None:
        for name in ("m2", "m3"):
            box = cluster.sim.machines[name]
            await ensure_role(cluster, box, "worker")
            await until(cluster, lambda: is_worker(cluster, box))  # noqa: B023 - awaited immediately
        box = cluster.sim.machines["w1"]
        cluster.operator.spawn(cluster.operator.set_role(cluster.operator.node_of(box), "manager"))
        log = cluster.log_of(cluster.sim.machines["m1"])
        assert log is not None
        while len([member for member in log.status().members if member.voter]) < 2:
            await asyncio.sleep(0.0001)
        await asyncio.sleep(seconds)
        take_down(box, power=power)
        box.start()
        await until(cluster, lambda: roles(cluster, box) == [RaftRole.FOLLOWER])

    run_scenario(scene)
