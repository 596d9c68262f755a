"""A model of databases in every kind of mount, and the invariants that keep their rows.

A database appends a byte to its mount for each row. It acknowledges rows once the cluster has seen its task
running, because no client reaches it before that.
"""

from collections.abc import Iterator
from dataclasses import dataclass

from swarmpy.model.lifecycle import TaskState
from swarmpy.sim.fakes.containers import Container
from swarmpy.sim.fakes.environment import SimMachine, Simulation
from swarmpy.state.cluster_state import ClusterState


@dataclass(frozen=True, slots=True)
class _Writer:
    """A running container that keeps the rows of `database` in `disk[source]`."""

    machine: SimMachine
    container: Container
    database: str
    disk: dict[str, bytes]
    source: str


class VolumeChecker:
    """Checks every container start, and after each round of writes that all rows still exist somewhere.

    It reads the Engines' mounts, and does not use the planners' classification.
    """

    def __init__(self, sim: Simulation) -> None:
        self._sim = sim
        self.acknowledged: dict[str, bytes] = {}
        """What clients were promised, by volume name, bind source, or path of an image's volume."""
        self._serving: set[str] = set()
        """IDs of the tasks that the cluster has seen running."""
        self._server: dict[str, bytes] = {}
        """The volumes on the NFS server."""
        self._sources: dict[str, str] = {}
        """The source that last got a row, by database."""
        self._forgotten: set[str] = set()
        """IDs of the containers that ran when the managers were lost."""

    def _writers(self) -> Iterator[_Writer]:
        for machine in self._sim.machines.values():
            for container in machine.dockerd.containers.values():
                if container.state == "running":
                    yield from self._mounts_of(machine, container)

    def _mounts_of(self, machine: SimMachine, container: Container) -> Iterator[_Writer]:
        declared = machine.dockerd.behaviour(container.image).volumes
        for mount in container.mounts:
            database = source = mount.get("Source", "")
            disk = machine.volumes.content
            if mount.get("ReadOnly") or not source or source.startswith("/run/"):
                continue
            if mount["Target"] in declared:
                database = mount["Target"]
            elif mount.get("Type") == "bind":
                disk = machine.volumes.folders
            elif "addr=" in str(mount.get("VolumeOptions")):
                disk = self._server
            yield _Writer(machine, container, database, disk, source)

    def on_container_start(self, machine: SimMachine, container: Container) -> None:
        """Check that the container has all rows, and is the only writer."""
        for new in self._mounts_of(machine, container):
            has = new.disk.get(new.source, b"")
            needs = self.acknowledged.get(new.database, b"")
            if has != needs:
                self._sim.report_violation(
                    "volume-is-current",
                    f"{container.name} started on {machine.name} with {len(has)} of the {len(needs)} rows of "
                    f"volume {new.database}",
                )
            for old in self._writers():
                if old.database != new.database or old.container is container:
                    continue
                is_exempt = old.disk is self._server and old.container.id in self._forgotten
                if not is_exempt and (needs or (old.disk is new.disk and old.source == new.source)):
                    self._sim.report_violation(
                        "single-writer",
                        f"{container.name} started on {machine.name} while {old.container.name} runs on "
                        f"volume {new.database} on {old.machine.name}",
                    )

    def on_restore(self) -> None:
        """Exempt the running writers of remote volumes from `single-writer`.

        The cluster is restored from a backup, which may not know of them.
        """
        self._forgotten.update(one.container.id for one in self._writers())

    def write_rows(self, state: ClusterState) -> None:
        """Have each database that serves clients write a row."""
        self._serving.update(task.id for task in state.tasks if task.status.state == TaskState.RUNNING)
        machines = self._sim.machines.values()
        for one in list(self._writers()):
            if one.container.task_id in self._serving:
                rows = self.acknowledged.get(one.database, b"")
                self.acknowledged[one.database] = one.disk[one.source] = rows + bytes([len(rows) % 251])
                self._sources[one.database] = one.source
        disks = [self._server, *(item.volumes.content for item in machines)]
        disks += [item.volumes.folders for item in machines]
        for name, content in self.acknowledged.items():
            if all(disk.get(self._sources[name]) != content for disk in disks):
                self._sim.report_violation("last-copy-is-kept", f"no node has all rows of volume {name}")
