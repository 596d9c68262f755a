"""A model of the programs in a stack's containers: how they start, what they call and how they fail.

Calls go through the load balancers that the agents have programmed, and take no time.
"""

from collections.abc import Callable
from dataclasses import dataclass

from swarmpy.model.network.addressing import strip_prefix
from swarmpy.plan.agent.network.endpoints import OPTION_PREFIX
from swarmpy.sim.fakes.containers import Behaviour, Container
from swarmpy.sim.fakes.environment import SimMachine, Simulation
from swarmpy.state.cluster_state import ClusterState

OK, ERROR, HANGS = 200, 500, 0
"""The answers to a request."""


@dataclass(frozen=True, slots=True)
class Program:
    """What a service's containers do, whatever its spec declares. Times are in seconds."""

    start_time: float = 1.0
    """From its start until it listens."""
    recovery_time: float = 0.0
    """Added to that after a crash. A recovery that is stopped starts over."""
    calls: tuple[str, ...] = ()
    """The services that each request needs."""
    check_calls: tuple[str, ...] = ()
    """The services that its health check asks."""


class Applications:
    """Runs a `Program` in each container whose image has its name, which is also the service's name."""

    def __init__(self, sim: Simulation, state: Callable[[], ClusterState]) -> None:
        self._sim = sim
        self._state = state
        self.programs: dict[str, Program] = {}
        self.broken: set[str] = set()
        """The services that answer with errors, for a reason that no restart cures."""
        self.overlay_blocked: set[str] = set()
        """The hosts whose overlay traffic is dropped."""
        self._by_address: dict[str, Container] = {}
        self._machines: dict[str, SimMachine] = {}
        """By container ID."""
        self._latest: dict[str, Container] = {}
        """By image."""

    def add(self, name: str, program: Program) -> None:
        """Install the image `name` on all machines."""
        self.programs[name] = program
        for machine in self._sim.machines.values():
            machine.dockerd.behaviours[name] = Behaviour(application=self)

    def containers(self, name: str) -> list[Container]:
        """Return the service's running containers."""
        every = (one for machine in self._sim.machines.values() for one in machine.dockerd.all_containers)
        return [one for one in every if one.image == name and one.state == "running"]

    def crash(self, container: Container) -> None:
        """Kill the container's process."""
        self._machines[container.id].dockerd.exit_container(container, 137)

    def start(self, container: Container) -> float:
        """See `Application.start`."""
        machines = self._sim.machines.values()
        self._machines[container.id] = next(one for one in machines if container.id in one.dockerd.containers)
        for options in container.networks.values():
            for address in options.get(OPTION_PREFIX + "addresses", "").split(","):
                self._by_address[strip_prefix(address)] = container
        program = self.programs[container.image]
        previous = self._latest.get(container.image)
        self._latest[container.image] = container
        if previous is None or _has_stopped_cleanly(previous):
            return program.start_time
        return program.start_time + program.recovery_time

    def status(self, container: Container) -> int:
        """See `Application.status`."""
        return self._serve(container, self.programs[container.image].calls)

    def passes_check(self, container: Container) -> bool:
        """See `Application.passes_check`."""
        is_listening = container.is_listening(0, self._sim.loop.now)
        return is_listening and self._serve(container, self.programs[container.image].check_calls) == OK

    def reaches(self, source: str, target: str) -> bool:
        """Return whether overlay packets pass both ways between two hosts."""
        net = self._sim.net
        if net.is_blocked(source, target) or net.is_blocked(target, source):
            return False
        return source == target or self.overlay_blocked.isdisjoint((source, target))

    def connect(self, host: str, address: str) -> Container | None:
        """Return the container that accepts a connection from `host` to `address`, if one does."""
        container = self._by_address.get(address)
        if container is None or not container.is_listening(0, self._sim.loop.now):
            return None
        return container if self.reaches(host, self._machines[container.id].host) else None

    def _serve(self, container: Container, calls: tuple[str, ...]) -> int:
        if container.is_deadlocked:
            return HANGS
        if container.image in self.broken:
            return ERROR
        machine = self._machines[container.id]
        for name in calls:
            service = self._state().service_named(name)
            vip = strip_prefix(service.vips[0].address) if service and service.vips else ""
            address = machine.kernel.netfilter.pick_backend(container.sandbox, vip)
            server = self.connect(machine.host, address or "")
            status = self.status(server) if server else ERROR
            if status != OK:
                return status
        return OK


def _has_stopped_cleanly(container: Container) -> bool:
    ran_for = (container.finished_at - container.started_at) / 1e9
    return container.exit_code == 0 and container.start_time + ran_for >= container.listens_at
