"""The membership under faults: each scene is played in a whole simulated cluster and must end at rest."""

from __future__ import annotations

import asyncio
import copy
import json
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from swarmpy.adapters.raft import RaftLog
from swarmpy.adapters.raft.consensus.core import Core
from swarmpy.model.commands import CreateService
from swarmpy.model.lifecycle import NodeState, Role, TaskState
from swarmpy.node import record
from swarmpy.ports import RaftError, RaftMember, RaftRole, RemoteError, TransportError
from swarmpy.sim.fakes.disk import SimDisk
from swarmpy.sim.fakes.environment import SimMachine
from swarmpy.sim.faults.base import take_down
from swarmpy.sim.runs import first_violation, quiet_logs
from swarmpy.sim.scenarios.cluster import ClusterScenario

pytestmark = pytest.mark.slow

Scene = Callable[[ClusterScenario], Awaitable[None]]
FAULTS = ("join-worker", "join-manager", "crash-joining", "promote", "demote", "crash-promoted", "crash-demoted",
          "demote-leader", "role-flips", "transfer", "leave", "remove-node", "remove-lost", "wipe", "amnesia")  # fmt: skip


def play(scene: Scene, *, seed: int = 1, workers: int = 1) -> ClusterScenario:
    """Form a cluster, play the scene, and see that everything comes to rest."""
    cluster = ClusterScenario(seed, workers=workers, faults=[])

    async def main() -> None:
        await cluster.form()
        await scene(cluster)
        cluster.sim.heal()
        tidying = asyncio.create_task(cluster.operator.repair_forever())
        await cluster.wait_converged()
        tidying.cancel()
        cluster.run_final_checks()

    cluster.main = main  # type: ignore[method-assign]  # this scene instead of chance
    with quiet_logs():
        outcome = cluster.run()
    assert outcome.violation is None, outcome.violation
    return cluster


async def until(cluster: ClusterScenario, condition: Callable[[], bool], seconds: float = 30.0) -> None:
    """Return once the condition holds."""
    end = cluster.sim.loop.now + seconds
    while not condition():
        assert cluster.sim.loop.now < end, "it does not happen in time"
        await asyncio.sleep(0.1)


def roles(cluster: ClusterScenario, box: SimMachine) -> list[RaftRole]:
    """What the machine's manager is to the log; none where it has no manager."""
    log = cluster.log_of(box)
    return [log.status().role] if log else []


async def make(cluster: ClusterScenario, box: SimMachine, role: str) -> None:
    """Have the machine's node be wanted so, whichever manager it takes."""
    node_id = cluster.operator.node_of(box)
    while cluster.latest_state().nodes[node_id].view.role != role:
        await cluster.operator.set_role(node_id, role)
        await asyncio.sleep(0.1)


def is_worker(cluster: ClusterScenario, box: SimMachine) -> bool:
    """Whether the machine's node has become a worker and runs no manager."""
    return cluster.state_of(box) is None


def test_changes_of_the_membership_alone_are_survived() -> None:
    broken = first_violation("cluster", range(3), faults=FAULTS)
    assert broken is None, f"seed {broken.seed}: {broken.violation}"


def test_without_its_memory_an_agent_finds_the_managers_of_today() -> None:
    """It went back to those that there were when it joined, although all of them may be gone since."""

    async def scene(cluster: ClusterScenario) -> None:
        first, worker = cluster.sim.machines["m1"], cluster.sim.machines["w1"]
        await cluster.operator.set_role(cluster.operator.node_of(first), "worker")
        await until(cluster, lambda: is_worker(cluster, first))
        take_down(worker, power=False)
        worker.storage.erase("agent/tasks")

    play(scene)


def test_a_seat_that_could_not_be_given_up_keeps_nobody_from_the_next(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Demoted while its disk was full, and promoted again before there was room: its log was gone, its record
    still said that there was one, and it never became a manager again."""
    write, refused = SimDisk.replace, list[str]()

    def replace(disk: SimDisk, path: str, data: bytes | bytearray) -> None:
        if path == record.FILE and full:
            refused.append(path)
            raise OSError("no room")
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

    play(scene)


@pytest.mark.parametrize("full", [False, True])
def test_who_was_demoted_and_promoted_meanwhile_gets_another_seat(full: bool) -> None:
    """It came back with the certificate of a manager, a seat that is never given again, and nothing to do."""

    async def scene(cluster: ClusterScenario) -> None:
        box = cluster.sim.machines["m3"]
        node_id = cluster.operator.node_of(box)
        if full:
            box.storage.capacity = box.storage.used
        else:
            take_down(box, power=False)
        await make(cluster, box, "worker")
        await until(cluster, lambda: cluster.latest.nodes[node_id].role is Role.WORKER)
        await asyncio.sleep(2)
        await make(cluster, box, "manager")
        await asyncio.sleep(2)
        box.storage.capacity = None
        box.start()
        await until(cluster, lambda: roles(cluster, box) == [RaftRole.FOLLOWER])

    play(scene)


def test_a_log_that_could_not_start_at_once_is_remembered_before_its_seat_is_taken(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Without that the node would take part again, and vote again, once its journal was lost."""
    start, failed = RaftLog.start, list[str]()

    async def start_later(log: Any) -> None:
        if not failed:
            failed.append("once")
            log.failure = "no room"
            raise OSError("no room")
        await start(log)

    async def scene(cluster: ClusterScenario) -> None:
        box = cluster.sim.machines["w1"]
        monkeypatch.setattr(RaftLog, "start", start_later)
        await make(cluster, box, "manager")
        await until(cluster, lambda: roles(cluster, box) == [RaftRole.FOLLOWER])
        assert failed
        assert box.program_state["node"]._member.record.has_log

    play(scene)


def test_a_promotion_that_takes_long_holds_up_no_demotion(monkeypatch: pytest.MonkeyPatch) -> None:
    """While one was to become a manager, and had not heard the whole log, everybody's seat stayed as it was."""
    caught_up = Core.is_caught_up

    async def scene(cluster: ClusterScenario) -> None:
        joins, leaves = cluster.sim.machines["w1"], cluster.sim.machines["m3"]
        member_id = cluster.operator.node_of(joins)
        monkeypatch.setattr(
            Core, "is_caught_up", lambda core, item: item != member_id and caught_up(core, item)
        )
        await make(cluster, joins, "manager")
        await until(cluster, lambda: roles(cluster, joins) == [RaftRole.LEARNER])
        await make(cluster, leaves, "worker")
        await until(cluster, lambda: is_worker(cluster, leaves), 6)
        await make(cluster, joins, "worker")
        await until(cluster, lambda: is_worker(cluster, joins), 6)
        monkeypatch.undo()

    play(scene)


def test_a_demotion_in_the_middle_of_a_promotion_leaves_no_seat(monkeypatch: pytest.MonkeyPatch) -> None:
    """The seat was added between the look for seats to take away and the change of the role."""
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

    play(scene)


def test_a_demotion_that_is_taken_back_in_time_costs_no_seat(monkeypatch: pytest.MonkeyPatch) -> None:
    """It had waited while another node got its seat, and was carried out all the same."""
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
        await make(cluster, cluster.sim.machines["w1"], "manager")
        await until(cluster, lambda: bool(held))
        await make(cluster, box, "worker")
        await asyncio.sleep(1)
        await make(cluster, box, "manager")
        await asyncio.sleep(10)
        assert cluster.log_of(box) is log

    play(scene)


def test_a_role_that_changes_back_before_it_was_taken_is_not_waited_for() -> None:
    """A node that reached no manager for a while asked for the certificate of a worker without end."""

    async def scene(cluster: ClusterScenario) -> None:
        box = cluster.sim.machines["m3"]
        member = box.program_state["node"]._member
        renew = member._renewal.renew

        async def later() -> None:
            raise TransportError("no manager answers")

        member._renewal.renew = later
        await make(cluster, box, "worker")
        await until(cluster, lambda: member._role == "worker")
        await make(cluster, box, "manager")
        await until(cluster, lambda: member._role == "manager")
        member._renewal.renew = renew
        await until(cluster, lambda: roles(cluster, box) == [RaftRole.FOLLOWER])

    play(scene)


def test_who_leaves_in_the_middle_of_a_promotion_leaves_no_manager_behind() -> None:
    """One that had started, and was not written down yet, went on beside the next."""

    async def scene(cluster: ClusterScenario) -> None:
        box = cluster.sim.machines["w1"]
        node, started = box.program_state["node"], list[Any]()

        async def slow_disk(log: Any) -> None:
            started.append(log)
            await asyncio.sleep(60)

        node._member._raft_member.record_log_exists = slow_disk
        await make(cluster, box, "manager")
        await until(cluster, lambda: bool(started))

        async def end() -> str:
            await node.stop()
            return ""

        await cluster.operator.run_on(box, end(), "ends")
        assert started[0].status().role is RaftRole.STOPPED
        take_down(box, power=False)

    play(scene)


def test_a_log_that_is_stopped_refuses_who_waits_for_it() -> None:
    """Stopping the log of a demoted manager cancelled the requests that were under way there."""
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

    play(scene)
    assert isinstance(seen[0], RaftError)


def test_a_demoted_manager_is_refused_what_is_for_managers() -> None:
    """Its certificate still says manager until it is renewed: the leader knows better."""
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

    play(scene)
    assert answers == [("manager", "PermissionDenied")]


@pytest.mark.parametrize(
    ("wanted", "share"),
    [("node.json", 0.3), ("node.json", 0.97), ("pki/identity.sealed", 0.5), ("raft/journal/", 0.1),
     ("raft/journal/", 0.5), ("agent/tasks", 0.5)],
)  # fmt: skip
def test_a_rotten_bit_is_never_served(wanted: str, share: float) -> None:
    """It is refused with a sentence that says the way back, or, in a mere memory, done without; the other
    managers go on, and an empty disk and a join bring the machine back."""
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

    cluster = play(scene)
    if wanted == "agent/tasks":
        assert said == [""]
    elif wanted != "raft/journal/" or said != [""]:  # padding that nothing reads may rot unseen
        assert "join" in said[0]
        assert cluster.sim.machines["m2"].storage.generation == 1


def test_a_paused_node_holds_up_no_update() -> None:
    """Seed 1: a node was paused when the update of a global service had begun on it, and all others waited."""
    broken = first_violation("cluster", [1])
    assert broken is None, f"{broken.violation}"


async def tasks_of(cluster: ClusterScenario, replicas: int) -> dict[str, str]:
    """Create a service, if there is none; its running tasks and their nodes, once there are so many."""
    if not cluster.latest.services.rows:
        spec = {"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": "web:1"}}}
        made = json.dumps({**spec, "Mode": {"Replicated": {"Replicas": replicas}}})
        assert await cluster.operator.submit(lambda _: CreateService(id="web", spec=made), "create web")

    def running() -> dict[str, str]:
        return {task.id: task.node_id for task in cluster.latest.tasks.rows.values()
                if task.status.state is task.desired is TaskState.RUNNING}  # fmt: skip

    await until(cluster, lambda: len(running()) == replicas)
    return running()


@pytest.mark.parametrize("name", ["w1", "m1"])
def test_a_daemon_that_says_that_it_restarts_may_be_away_for_half_a_minute(name: str) -> None:
    """The leader itself, too. One that says nothing is down after 10 s, and its tasks run elsewhere."""

    async def scene(cluster: ClusterScenario) -> None:
        before = await tasks_of(cluster, 8)
        box = cluster.sim.machines[name]
        assert cluster.operator.node_of(box) in before.values()
        await cluster.operator.stop_daemon(box)
        await asyncio.sleep(25)
        assert await tasks_of(cluster, 8) == before
        box.start()
        await until(cluster, lambda: bool(box.program_state.get("joined")))
        await asyncio.sleep(5)
        assert await tasks_of(cluster, 8) == before
        assert not cluster.latest.nodes[cluster.operator.node_of(box)].status.grace_until

    play(scene)


@pytest.mark.parametrize("dead", ["m1", "m2", "m3"])
def test_a_dead_manager_silences_no_farewell(dead: str) -> None:
    async def scene(cluster: ClusterScenario) -> None:
        await tasks_of(cluster, 8)
        take_down(cluster.sim.machines[dead], power=True)
        await asyncio.sleep(10)
        before = await tasks_of(cluster, 8)
        await cluster.operator.stop_daemon(cluster.sim.machines["w1"])
        await asyncio.sleep(15)
        assert await tasks_of(cluster, 8) == before

    play(scene)


def test_a_daemon_that_does_not_come_back_from_its_restart_is_missed() -> None:
    async def scene(cluster: ClusterScenario) -> None:
        await tasks_of(cluster, 8)
        lost = cluster.operator.node_of(cluster.sim.machines["w1"])
        await cluster.operator.stop_daemon(cluster.sim.machines["w1"])
        await asyncio.sleep(32)
        assert lost not in (await tasks_of(cluster, 8)).values()

    play(scene)


def test_a_machine_that_shuts_down_is_missed_at_once() -> None:
    async def scene(cluster: ClusterScenario) -> None:
        await tasks_of(cluster, 8)
        box = cluster.sim.machines["w1"]
        lost, node = cluster.operator.node_of(box), box.program_state["node"]

        async def shut_down() -> str:
            await node.stop(machine=True)
            return ""

        await cluster.operator.run_on(box, shut_down(), "shuts down")
        assert cluster.latest.nodes[lost].status.state is NodeState.DOWN
        take_down(box, power=True)
        assert lost not in (await tasks_of(cluster, 8)).values()

    play(scene)


@pytest.mark.parametrize(("name", "seat"), [("m3", ".2"), ("w1", ".1")])
def test_a_disk_that_was_put_back_costs_a_manager_its_log_and_not_its_vote(name: str, seat: str) -> None:
    """It took the seat that it had had since, a voter's, with an empty log: the leader counted it for ever."""

    async def scene(cluster: ClusterScenario) -> None:
        box = cluster.sim.machines[name]
        platter = box.storage
        take_down(box, power=False)
        kept = copy.deepcopy((platter.live, platter.durable, platter.directories))
        box.start()
        await until(cluster, lambda: bool(box.program_state.get("joined")))
        if name == "m3":
            await until(cluster, lambda: roles(cluster, box) == [RaftRole.FOLLOWER])
            await make(cluster, box, "worker")
            await until(cluster, lambda: is_worker(cluster, box))
            await asyncio.sleep(2)
        await make(cluster, box, "manager")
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

    play(scene)


def test_a_lone_leader_commits_a_member_only_when_its_disk_has_it() -> None:
    async def scene(cluster: ClusterScenario) -> None:
        first, *others = (cluster.sim.machines[name] for name in ("m1", "m2", "m3"))
        for box in others:
            await make(cluster, box, "worker")
            await until(cluster, lambda: is_worker(cluster, box))  # noqa: B023 - at once
        node = cluster.operator.node_of(others[0])
        cluster.operator.spawn(cluster.operator.set_role(node, "manager"))
        log = cluster.log_of(first)
        assert log is not None
        while len(log.status().members) == 1:
            await asyncio.sleep(0.0001)
        take_down(first, power=True)
        first.start()

    play(scene)


@pytest.mark.parametrize("seconds", [0, 0.001, 0.002, 0.005])
@pytest.mark.parametrize("power", [True, False])
def test_a_second_manager_that_dies_as_it_gets_its_vote_has_it_when_it_is_back(
    seconds: float, power: bool
) -> None:
    """The first one waited for that vote, and its log did not say that it has one: neither led any more."""

    async def scene(cluster: ClusterScenario) -> None:
        for name in ("m2", "m3"):
            box = cluster.sim.machines[name]
            await make(cluster, box, "worker")
            await until(cluster, lambda: is_worker(cluster, box))  # noqa: B023 - at once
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

    play(scene)
