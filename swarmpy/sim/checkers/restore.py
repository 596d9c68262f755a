"""Invariants of a restore: it stops no container whose replacement cannot run, and cuts off no traffic.

They are judged from the Engines and kernels alone, because the restored state is what may be wrong.
"""

from collections.abc import Iterator
from functools import partial

from swarmpy.model.objects import Service
from swarmpy.sim.checkers.base import CheckFailure
from swarmpy.sim.checkers.network import addresses_of
from swarmpy.sim.fakes.containers import Container
from swarmpy.sim.fakes.environment import SimMachine
from swarmpy.state.cluster_state import ClusterState

SERVICE_LABEL = "com.docker.swarm.service.name"


class RestoreChecker:
    """Watches `machines` from the moment before `backup` is restored. It takes over their Engines' hooks."""

    def __init__(self, machines: list[SimMachine], backup: ClusterState) -> None:
        self.failures: list[CheckFailure] = []
        self._machines = machines
        self._backup = backup
        self._survivors = {item.id: item for item in self._containers("running")}
        """The containers from before the restore that have not been told to stop, by ID."""
        self._entry_nodes = [machine for machine in machines if machine.dockerd.all_containers]
        self._stopping: set[str] = set()
        for machine in machines:
            machine.dockerd.on_signal = self._on_signal
            machine.dockerd.on_start = partial(self._on_start, machine)

    def check_traffic(self) -> None:
        """Check that the routing mesh of each old node leads to a running container of each service."""
        for service in self._backup.services:
            own = [item for item in self._survivors.values() if item.labels[SERVICE_LABEL] == service.name]
            if own and not (len(own) == 1 and self._may_stop_first(own[0])):  # that one is drained first
                self.failures += self._check_ports(service)

    def _check_ports(self, service: Service) -> Iterator[CheckFailure]:
        running = self._containers("running", service.name)
        addresses = {address for item in running for _, address in addresses_of(item)}
        for port in (port for port in service.ports if port.publish_mode != "host"):
            for machine in self._entry_nodes:
                backend = machine.kernel.netfilter.pick_ingress_backend(port.protocol, port.published_port)
                if backend not in addresses:
                    yield (
                        "restore-keeps-traffic",
                        f"{machine.name} sends port {port.published_port} to {backend or 'no backend'}, "
                        f"which is no running container of {service.name}",
                    )

    def _on_signal(self, container: Container) -> None:
        self._stopping.add(container.id)
        service = self._backup.service_named(container.labels[SERVICE_LABEL])
        if self._survivors.pop(container.id, None) is None or service is None:
            return
        others = [item for item in self._containers("running", service.name) if item.id not in self._stopping]
        replaced = any(_slot(item) == _slot(container) for item in others) or self._may_stop_first(container)
        if not replaced and len(others) < (service.view.replicas or len(self._machines)):
            message = f"{container.name} was stopped, but no replacement can run"
            self.failures.append(("restore-keeps-serving", message))

    def _may_stop_first(self, container: Container) -> bool:
        """Return whether the container has a prepared replacement that cannot run beside it."""
        prepared = {_slot(item) for item in self._containers("created")}
        return bool(_volumes(container) or container.ports) and _slot(container) in prepared

    def _on_start(self, machine: SimMachine, container: Container) -> None:
        for other in machine.dockerd.all_containers:
            if other is not container and other.state == "running" and _volumes(other) & _volumes(container):
                message = f"{container.name} started on the volume of {other.name}"
                self.failures.append(("restore-one-writer", message))

    def _containers(self, state: str, service: str = "") -> list[Container]:
        found = (item for machine in self._machines for item in machine.dockerd.all_containers)
        return [item for item in found if item.state == state and service in ("", item.labels[SERVICE_LABEL])]


def _slot(container: Container) -> str:
    return container.name.rpartition(".")[0]


def _volumes(container: Container) -> set[str]:
    mounts = container.config["HostConfig"].get("Mounts") or ()
    return {item["Source"] for item in mounts if item.get("Source") and not item.get("ReadOnly")}
