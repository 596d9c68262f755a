"""A model of databases on single-writer volumes, and the invariants that keep their rows.

A database appends a byte to its volume for each row. It acknowledges rows once the cluster has seen its task
running, because no client reaches it before that.
"""

from __future__ import annotations

from collections.abc import Iterator

from swarmpy.model.lifecycle import TaskState
from swarmpy.plan.agent.tasks.container import TASK_LABEL
from swarmpy.sim.fakes.containers import Container
from swarmpy.sim.fakes.environment import SimMachine, Simulation
from swarmpy.state.cluster_state import ClusterState


class VolumeChecker:
    """Checks every container start, and after each round of writes that all rows still exist somewhere."""

    def __init__(self, sim: Simulation) -> None:
        self._sim = sim
        self.acknowledged: dict[str, bytes] = {}
        """The content that clients were promised, by volume name."""
        self._serving: set[str] = set()
        """IDs of the tasks that the cluster has seen running."""

    def _writers(self) -> Iterator[tuple[SimMachine, Container, str]]:
        for machine in self._sim.machines.values():
            for container in machine.dockerd.containers.values():
                if container.state == "running":
                    for name in container.written_volumes:
                        yield machine, container, name

    def on_container_start(self, machine: SimMachine, container: Container) -> None:
        """Check that the container has all rows, and is the only writer."""
        for name in container.written_volumes:
            has = machine.volumes.content.get(name, b"")
            needs = self.acknowledged.get(name, b"")
            if has != needs:
                self._sim.report_violation(
                    "volume-is-current",
                    f"{container.name} started on {machine.name} with {len(has)} of the {len(needs)} rows of "
                    f"volume {name}",
                )
            for host, other, written in self._writers():
                if written == name and other is not container and (needs or host is machine):
                    self._sim.report_violation(
                        "single-writer",
                        f"{container.name} started on {machine.name} while {other.name} runs on volume "
                        f"{name} on {host.name}",
                    )

    def write_rows(self, state: ClusterState) -> None:
        """Have each database that serves clients write a row."""
        self._serving.update(task.id for task in state.tasks if task.status.state == TaskState.RUNNING)
        for machine, container, name in list(self._writers()):
            if container.labels.get(TASK_LABEL) in self._serving:
                row = bytes([len(self.acknowledged.get(name, b"")) % 251])
                self.acknowledged[name] = machine.volumes.content[name] = (
                    self.acknowledged.get(name, b"") + row
                )
        for name, content in self.acknowledged.items():
            if all(machine.volumes.content.get(name) != content for machine in self._sim.machines.values()):
                self._sim.report_violation("last-copy-is-kept", f"no node has all rows of volume {name}")
