"""Sequences of failures that random faults rarely produce, each with what the cluster must do about it."""

import asyncio
import errno
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from swarmpy.model.lifecycle import NodeState
from swarmpy.model.objects import ReplicatedVolume
from swarmpy.sim.checkers.replication import FAILOVER_TIME, ReplicaChecker, copies_on
from swarmpy.sim.fakes.environment import SimMachine, Simulation
from swarmpy.state.cluster_state import ClusterState

RECOVERY_TIME = 10.0
"""Virtual seconds within which writes must go on."""
DETECTION_TIME = 60.0


@dataclass(frozen=True, slots=True)
class Stage:
    """A settled cluster, and the volume `name` that a database writes to."""

    sim: Simulation
    checker: ReplicaChecker
    state: Callable[[], ClusterState]
    name: str

    @property
    def volume(self) -> ReplicatedVolume:
        """The volume as last committed."""
        volume = self.state().replicated_named(self.name)
        assert volume is not None
        return volume

    @property
    def machines(self) -> list[SimMachine]:
        """The machines of the primary and of the secondary."""
        return [self.sim.machines[copy.node_name] for copy in self.volume.copies]

    async def expect(self, what: str, condition: Callable[[], object], within: float) -> None:
        """Wait for a condition, and report a violation if it does not hold in time."""
        deadline = self.sim.loop.now + within
        while not condition():
            if self.sim.loop.now > deadline:
                self.sim.report_violation("recovers", f"not within {within:g} s: {what}")
            await asyncio.sleep(0.1)

    async def expect_writes(self, within: float = RECOVERY_TIME) -> None:
        """Wait until a write has been confirmed that began after this call."""
        rows = self.checker.confirmed[self.name]
        count = len(rows)
        await self.expect("writes go on", lambda: len(rows) > count + 1, within)

    async def expect_down(self, machine: SimMachine) -> None:
        """Wait until the machine's node counts as down."""

        def is_down() -> bool:
            return any(
                one.hostname == machine.name and one.status.state is NodeState.DOWN
                for one in self.state().nodes
            )

        await self.expect(f"node {machine.name} is down", is_down, DETECTION_TIME)

    def fail_disk(self, machine: SimMachine) -> Callable[[], None]:
        """Fail the machine's copy, and return the function that repairs it."""
        replicas = machine.replicas
        assert replicas is not None
        [key] = (key for key, copy in copies_on(machine).items() if copy.volume == self.name)
        self.sim.trace.emit(machine.name, f"disk failed: volume={self.name}")
        self.checker.failed_disks.add(key)
        replicas.fail_disk(key)
        return lambda: replicas.repair_disk(key) if key in replicas.copies else None


async def primary_is_cut_off(stage: Stage) -> None:
    """Partition the primary from the other nodes.

    The task starts on the other copy, and the old one confirms nothing when its node returns.
    """
    primary, _ = stage.machines
    stage.sim.net.partition([primary.host], [machine.host for machine in stage.sim.machines.values()])
    await stage.expect_down(primary)
    await stage.expect_writes()


async def secondary_loses_power(stage: Stage) -> None:
    """Cut the secondary's power, and expect writes to resume."""
    stage.machines[1].kill(power=True)
    await stage.expect_writes()


async def only_a_stale_copy_is_left(stage: Stage) -> None:
    """Leave only a stale copy, and expect the task to wait."""
    primary, secondary = stage.machines
    await secondary_loses_power(stage)
    primary.kill(power=True)
    secondary.start()
    await asyncio.sleep(DETECTION_TIME)


async def disk_fails_unreported(stage: Stage) -> None:
    """Fail the secondary's disk without quorum. Raft lists that copy as current, and it returns first."""
    primary, secondary = stage.machines
    for machine in stage.sim.with_role("manager"):
        if machine is not secondary:
            machine.kill()
    await asyncio.sleep(RECOVERY_TIME)
    repair = stage.fail_disk(secondary)
    await stage.expect_writes()
    primary.kill(power=True)
    secondary.kill(power=True)
    repair()
    for machine in stage.sim.machines.values():
        if machine is not primary:
            machine.start()
    await asyncio.sleep(DETECTION_TIME)


async def _fail_unrecorded(stage: Stage, failing: SimMachine) -> None:
    """Fail a disk while no daemon runs, cut both nodes' power, and restart only the `failing` one."""
    machines = stage.machines
    for machine in machines:
        machine.kill()
    repair = stage.fail_disk(failing)
    await stage.expect_writes()
    for machine in machines:
        machine.kill(power=True)
    repair()
    failing.start()
    await asyncio.sleep(DETECTION_TIME)


async def secondary_disk_fails_unrecorded(stage: Stage) -> None:
    """Fail the secondary's disk unnoticed. The task waits for the primary."""
    await _fail_unrecorded(stage, stage.machines[1])


async def primary_disk_fails_unrecorded(stage: Stage) -> None:
    """Fail the primary's disk unnoticed. The task waits for the secondary, and starts there."""
    await _fail_unrecorded(stage, stage.machines[0])


async def primary_dies_during_a_resync(stage: Stage) -> None:
    """Kill the primary during a resync. The half-filled copy is not promoted."""
    primary, secondary = stage.machines
    await secondary_loses_power(stage)
    secondary.start()
    [copy] = (one for one in copies_on(secondary).values() if one.volume == stage.name)
    await stage.expect("the resync begins", lambda: copy.resource.resync_left > 0, DETECTION_TIME)
    copy.resource.resync_left = DETECTION_TIME
    await asyncio.sleep(3)
    primary.kill(power=True)
    await asyncio.sleep(DETECTION_TIME)


async def primary_disk_fails(stage: Stage) -> None:
    """Fail the primary's disk. The task switches to the node whose disk works."""
    primary, secondary = stage.machines
    repair = stage.fail_disk(primary)
    await stage.expect("the other copy is promoted", lambda: stage.machines[0] is secondary, RECOVERY_TIME)
    repair()


async def all_lose_power(stage: Stage) -> None:
    """Cut the power of all nodes. The volume comes back on a current copy."""
    for machine in stage.sim.machines.values():
        machine.kill(power=True)
    stage.sim.heal()
    await stage.expect_writes(DETECTION_TIME)


async def daemons_stop(stage: Stage) -> None:
    """Stop all daemons. Connected copies go on working, and the daemons' return changes nothing."""
    before = stage.volume
    for machine in stage.sim.machines.values():
        machine.kill()
    await asyncio.sleep(DETECTION_TIME)
    await stage.expect_writes(1.0)
    stage.sim.heal()
    await asyncio.sleep(2 * RECOVERY_TIME)
    await stage.expect("the epoch is the same", lambda: stage.volume.epoch == before.epoch, 0)


async def _lose_whole_disk(stage: Stage, error: int) -> None:
    primary, secondary = stage.machines
    stage.checker.failed_disks.update(copies_on(primary))
    primary.break_disk(error)
    await asyncio.sleep(FAILOVER_TIME + 1)
    await stage.expect("the other copy is promoted", lambda: stage.machines[0] is secondary, 0)
    await stage.expect_writes(1.0)


async def whole_disk_fails(stage: Stage) -> None:
    """Fail the disk that the primary shares with its Engine and its daemon. The node stays ready."""
    await _lose_whole_disk(stage, errno.EIO)


async def whole_disk_hangs(stage: Stage) -> None:
    """Hang that disk, which DRBD does not notice."""
    await _lose_whole_disk(stage, 0)


async def both_disks_hang(stage: Stage) -> None:
    """Hang both disks. Both copies stay current, and the secondary takes over when only its disk returns."""
    before = stage.volume
    machines = stage.machines
    for machine in machines:
        machine.break_disk()
    await asyncio.sleep(2 * DETECTION_TIME)
    await stage.expect("nothing is decided", lambda: stage.volume.epoch == before.epoch, 0)
    machines[1].repair_disk()
    await stage.expect_writes(FAILOVER_TIME)


DRILLS: tuple[Callable[[Stage], Awaitable[None]], ...] = (
    primary_is_cut_off,
    only_a_stale_copy_is_left,
    disk_fails_unreported,
    primary_dies_during_a_resync,
    all_lose_power,
    primary_disk_fails,
    daemons_stop,
    secondary_disk_fails_unrecorded,
    primary_disk_fails_unrecorded,
    whole_disk_fails,
    whole_disk_hangs,
    both_disks_hang,
)
"""The drills. Each leaves its faults for the scenario to heal."""
