"""A model of databases on replicated volumes, and the promise that is made to them.

A database appends numbered rows, one at a time. A row counts as confirmed when its write returns while the
container still runs.
"""

import asyncio
import itertools
from collections.abc import Callable

from swarmpy.model.drbd import DiskState
from swarmpy.model.objects import ReplicatedVolume
from swarmpy.plan.nodes.status import is_active
from swarmpy.sim.fakes.containers import Container
from swarmpy.sim.fakes.environment import SimMachine, Simulation
from swarmpy.sim.fakes.replication import Copy
from swarmpy.state.cluster_state import ClusterState

FAILOVER_TIME = 45.0
"""Virtual seconds for which a broken disk may keep a database from running on its other copy."""
_PROMOTABLE = (DiskState.UP_TO_DATE, DiskState.CONSISTENT)


def copies_on(machine: SimMachine) -> dict[str, Copy]:
    """Return the machine's copies by ID."""
    return machine.replicas.copies if machine.replicas else {}


class ReplicaChecker:
    """Checks every container start and every confirmed write. `state` returns the latest committed state."""

    def __init__(self, sim: Simulation, state: Callable[[], ClusterState]) -> None:
        self._sim = sim
        self._state = state
        self.confirmed: dict[str, set[bytes]] = {}
        """By volume name."""
        self.failed_disks: set[str] = set()
        """IDs of the copies whose disk has failed. DRBD confirms writes before Raft can know of that."""
        self._numbers = itertools.count()
        self._writing: dict[tuple[str, str], asyncio.Task[None]] = {}
        self._waiting_since: dict[str, float] = {}

    def on_container_start(self, machine: SimMachine, container: Container) -> None:
        """Check that the container has every confirmed row."""
        for name in container.written_volumes:
            needed = self.confirmed.get(name, set())
            if lost := needed - set(machine.volumes.content.get(name, b"").split()):
                self._sim.report_violation(
                    "no-confirmed-write-is-lost",
                    f"{container.name} started on {machine.name} without {len(lost)} of the {len(needed)} "
                    f"rows of volume {name}",
                )

    def check_recovery(self) -> None:
        """Check that no database waits for a broken disk while the rest of the cluster could run it."""
        now = self._sim.loop.now
        names = [volume.name for volume in self._state().replicated_volumes if self._waits_in_vain(volume)]
        self._waiting_since = {name: self._waiting_since.get(name, now) for name in names}
        for name, since in self._waiting_since.items():
            if now > since + FAILOVER_TIME:
                self._sim.report_violation(
                    "recovery-needs-no-failed-part",
                    f"the task of volume {name} has waited {FAILOVER_TIME:g} s for a broken disk",
                )

    def _waits_in_vain(self, volume: ReplicatedVolume) -> bool:
        """Return whether a broken disk under one copy is the only fault, and the other copy is unused."""
        machines = self._sim.machines.values()
        broken = [one.name for one in machines if one.has_broken_disk]
        others = [copy for copy in volume.copies if copy.node_name not in broken]
        if len(broken) != 1 or len(volume.copies) != 2 or len(others) != 1 or not others[0].current:
            return False
        healthy = [one for one in machines if one.name not in broken]
        if not (all(one.running for one in healthy) and any(one.is_leader() for one in healthy)):
            return False
        containers = self._sim.machines[others[0].node_name].dockerd.containers.values()
        is_used = any(one.state == "running" and volume.name in one.written_volumes for one in containers)
        return not is_used and is_active(self._state().nodes.get(others[0].node_id))

    def write_rows(self) -> None:
        """Have each running database write a row, unless it is still waiting for the last."""
        self._writing = {key: task for key, task in self._writing.items() if not task.done()}
        for machine in self._sim.machines.values():
            for container in machine.dockerd.containers.values():
                if container.state != "running":
                    continue
                for name in container.written_volumes:
                    if (container.id, name) not in self._writing:
                        write = self._write(machine, container, name)
                        self._writing[container.id, name] = asyncio.create_task(write)

    async def _write(self, machine: SimMachine, container: Container, name: str) -> None:
        row = b"%d" % next(self._numbers)
        key = next((key for key, one in copies_on(machine).items() if one.volume == name and one.adopted), "")
        if container.state != "running":
            return
        if machine.replicas is None or not key:
            machine.volumes.content[name] = machine.volumes.content.get(name, b"") + row + b" "
        elif await machine.replicas.write(key, row + b" ") and container.state == "running":
            self._check_confirmation(machine, name, key, row)
        else:
            return
        self.confirmed.setdefault(name, set()).add(row)

    def _check_confirmation(self, machine: SimMachine, name: str, key: str, row: bytes) -> None:
        volume = self._state().replicated_named(name)
        if volume is None or not volume.is_active or volume.unconfirmed:
            return
        if volume.copies[0].id != key:
            self._sim.report_violation(
                "one-node-confirms",
                f"{machine.name} confirmed a write to volume {name}, whose primary is on "
                f"{volume.copies[0].node_name}",
            )
        self.failed_disks -= {copy.id for copy in volume.copies if not copy.current}
        current = {copy.id for copy in volume.copies if copy.current} - self.failed_disks
        for other in self._sim.machines.values():
            for store in (copy.resource.store for id_, copy in copies_on(other).items() if id_ in current):
                if store.state in _PROMOTABLE and row + b" " not in store.data[-1000:]:
                    self._sim.report_violation(
                        "current-copies-have-every-write",
                        f"{machine.name} confirmed a write to volume {name} that the current copy on "
                        f"{other.name} lacks",
                    )
