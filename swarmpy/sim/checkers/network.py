"""The watch over networks: what kernels hold, held against what the leader decided, while the cluster runs.

What belongs here: who is well enough to be judged, dead backends, acknowledged drains, addresses of running
containers. What does not: requests (connectivity.py), what must hold at rest (network_convergence.py), the store alone
(addresses.py).

A machine is judged once it and its way to the leader were well for a while: a partitioned node cannot know.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from swarmpy.model import addressing
from swarmpy.model.lifecycle import TERMINAL, NodeState, TaskState
from swarmpy.model.objects import Task
from swarmpy.plan.agent.network.endpoints import OPTION_PREFIX
from swarmpy.plan.agent.tasks import readiness
from swarmpy.plan.agent.tasks.container import TASK_LABEL
from swarmpy.plan.network.draining import ACK_TIMEOUT, drain_delay
from swarmpy.sim.checkers.base import Checker, CheckFailure, Transition
from swarmpy.sim.fakes.containers import Container
from swarmpy.sim.fakes.disk import SimStorage
from swarmpy.sim.fakes.environment import SimMachine, Simulation
from swarmpy.sim.runtime.network import LinkConditions
from swarmpy.state.snapshot import ClusterState

NODE_LABEL = "com.docker.swarm.node.id"
CHECK_INTERVAL = 0.25
"""Virtual seconds between two looks."""
STALE_BACKEND_TIMEOUT = 1.0
"""Seconds after which no balancer may hold a backend that the leader knows to be out of traffic."""
STABLE_PERIOD = 3.0
"""Seconds for which a machine has to be well before it is judged."""
REPAIR_PERIOD = 8.0
"""The same after somebody meddled with its kernel: the agent looks at links every few seconds."""
MIN_DRAIN_FRACTION = 0.85
"""Share of the drain delay that has to pass at least: the leader's clock may run too fast."""


def task_id_of(container: Container) -> str:
    """The task of a container."""
    return container.labels.get(TASK_LABEL, "")


def addresses_of(container: Container) -> Iterator[tuple[str, str]]:
    """(network id, address) of a container on networks of ours."""
    for options in container.networks.values():
        for address in options.get(OPTION_PREFIX + "addresses", "").split(","):
            if address:
                yield options.get(OPTION_PREFIX + "network", ""), addressing.strip_prefix(address)


def serving_tasks(tasks: Iterable[Task], state: ClusterState) -> Iterator[Task]:
    """The tasks that are to get traffic: said once more, so that planning has somebody to differ from."""
    served_services: set[str] = set()
    disconnected: list[Task] = []
    for task in tasks:
        if task.status.state is not TaskState.RUNNING or task.desired is not TaskState.RUNNING:
            continue
        node = state.nodes.get(task.node_id)
        if node is None or node.status.state is NodeState.DOWN:
            continue
        if node.status.state is NodeState.DISCONNECTED:
            disconnected.append(task)
        else:
            served_services.add(task.service_id)
            yield task
    for task in disconnected:
        if task.service_id not in served_services:
            yield task


class NetworkChecker(Checker):
    """See the file's charter."""

    def __init__(self, sim: Simulation) -> None:
        self.sim = sim
        self.state = ClusterState()
        """The newest world."""
        self.serving_since: dict[str, float] = {}
        """Since when an address gets traffic."""
        self.removed_at: dict[str, float] = {}
        """Since when an address gets none any more."""
        self.published_at: dict[str, float] = {}
        """Since when a service has its present addresses and ports."""
        self._readiness_timeouts: dict[str, float] = {}
        """The shortest time, in seconds, for which a service ever let its tasks wait to listen: a rollback of
        the service changes nothing for those that run."""
        self.check_count = 0
        self.late_listeners = 0
        """Tasks that got traffic and had not listened from their start."""
        self._serving: dict[str, frozenset[str]] = {}
        self._stable_since: dict[str, float] = {}
        self._leader = ""

    # ------------------------------------------------------------ what the leader decides

    def check_transition(self, transition: Transition) -> Iterator[CheckFailure]:
        """The store moved."""
        old, new = transition.old, transition.new
        self.state = new
        now = self.sim.loop.now
        if old.services is not new.services:
            for service in new.services:
                previous = old.services.rows.get(service.id)
                if previous is None or (previous.vips, previous.ports) != (service.vips, service.ports):
                    self.published_at[service.id] = now
                timeout = readiness.wait_timeout(service.view.labels)
                self._readiness_timeouts[service.id] = min(
                    timeout, self._readiness_timeouts.get(service.id, timeout)
                )
        for network in new.networks:
            key = network.id
            if (
                old.task_map_in(key) is new.task_map_in(key)
                and old.nodes is new.nodes
                and key in self._serving
            ):
                continue
            tasks = list(serving_tasks((new.task_map_in(key) or {}).values(), new))
            current = frozenset(address for task in tasks for address in _task_addresses(task, key))
            before = self._serving.get(key, frozenset())
            self._serving[key] = current
            for address in sorted(before - current):
                self.removed_at[address] = now
                self.serving_since.pop(address, None)
            for address in sorted(current - before):
                self.removed_at.pop(address, None)
                self.serving_since[address] = now
            for task in tasks:
                previous_task = old.tasks.rows.get(task.id)
                if previous_task is None or previous_task.status.state is not TaskState.RUNNING:
                    yield from self._check_new_backend(task)
        for key in sorted(set(self._serving) - {network.id for network in new.networks}):
            for address in self._serving.pop(key):
                self.removed_at[address] = now
                self.serving_since.pop(address, None)

    def _check_new_backend(self, task: Task) -> Iterator[CheckFailure]:
        """A task gets traffic for the first time: it is well, and its namespace is ready."""
        machine = self.machine_of(task.node_id)
        container = self.container_of(task.id, machine)
        if machine is None or container is None or container.state != "running":
            return
        if container.health not in ("", "healthy"):
            yield "healthy-first", f"task {task.name} gets traffic but is {container.health}"
        flushed = (
            machine.kernel.flushed_at > 0 and self.sim.loop.now - machine.kernel.flushed_at < REPAIR_PERIOD
        )
        if container.networks and not flushed and container.sandbox not in machine.kernel.netfilter.sandboxes:
            yield "wired-first", f"task {task.name} gets traffic before it is connected"
        self.late_listeners += container.listens_at > container.start_time and bool(
            readiness.awaited_ports(task.endpoint)
        )
        for port in self.refused_ports(task, container):
            yield "listens-first", f"task {task.name} gets traffic before it listens on {port}"

    def refused_ports(self, task: Task, container: Container) -> list[int]:
        """The ports of a running task on which a connection is refused though its bound has not passed; none
        with a health check: then that is what counts."""
        now, timeout = (
            self.sim.loop.now,
            self._readiness_timeouts.get(task.service_id, readiness.DEFAULT_WAIT),
        )
        if container.state != "running" or container.health or now - container.start_time >= timeout:
            return []
        return [
            port
            for port in sorted(readiness.awaited_ports(task.endpoint))
            if not container.is_listening(port, now)
        ]

    def machine_of(self, node_id: str) -> SimMachine | None:
        """The machine of a node."""
        node = self.state.nodes.get(node_id)
        machine = self.sim.machines.get(node.hostname) if node is not None else None
        agent = agent_of(machine) if machine is not None else None
        return machine if agent is None or agent._node_id == node_id else None

    @staticmethod
    def container_of(task_id: str, machine: SimMachine | None) -> Container | None:
        """The task's container."""
        found = machine.dockerd.all_containers if machine is not None else []
        return next((item for item in found if task_id_of(item) == task_id), None)

    # ------------------------------------------------------------ what containers do

    def on_container_start(self, machine: SimMachine, container: Container) -> None:
        """No two running containers have the same address in a network."""
        own_addresses = set(addresses_of(container))
        if not own_addresses or self._is_orphaned(container):
            return
        for other_machine in self.sim.machines.values():
            for other in other_machine.dockerd.all_containers:
                if other is container or other.state != "running" or self._is_orphaned(other):
                    continue
                for _, address in sorted(own_addresses & set(addresses_of(other))):
                    both = f"{container.name} on {machine.name} and of {other.name} on {other_machine.name}"
                    self.sim.report_violation("address-really-once", f"{address} is of {both}")

    def _is_orphaned(self, container: Container) -> bool:
        """Whether the cluster does not know the container's node any more: nobody can stop it."""
        return container.labels.get(NODE_LABEL, "") not in self.state.nodes

    def on_container_stop(self, machine: SimMachine, container: Container) -> None:
        """A container is asked to stop: where it was in traffic, it is out of every balancer for a while."""
        task = self.state.tasks.get(task_id_of(container))
        if task is None or task.desired <= TaskState.RUNNING or task.status.state is not TaskState.RUNNING:
            return
        node = self.state.nodes.get(task.node_id)
        if node is None or node.status.state is not NodeState.READY:
            return  # it left, or is not heard: nobody waits for it
        if container.sandbox in machine.kernel.stack.disconnected:
            return  # its agent may stop it whatever the leader says: it lost its link
        if machine.program_state.get("leaving"):
            return  # its goodbye is best effort: the leader need not have heard it
        now = self.sim.loop.now
        service = self.state.services.get(task.service_id)
        drain = drain_delay(service.view.labels if service else {})
        for _, address in addresses_of(container):
            removed_at = self.removed_at.get(address)
            if removed_at is None:
                continue
            if now - removed_at < MIN_DRAIN_FRACTION * drain:
                early = f"{now - removed_at:.2f} s after it left traffic; its drain delay is {drain:g} s"
                self.sim.report_violation("drain-delay", f"{container.name} is asked to stop {early}")
            if now - removed_at > ACK_TIMEOUT + MIN_DRAIN_FRACTION * drain:
                continue  # who did not answer in time is not waited for
            for other in self.sim.running:
                if self._stable_since.get(
                    _process_name(other), now
                ) <= removed_at - STABLE_PERIOD and address in programmed_backends(other):
                    self.sim.report_violation("acknowledged-drain", f"{container.name} is asked to stop while a "
                                       f"balancer of {other.name} holds {address}")  # fmt: skip

    # ------------------------------------------------------------ who is well

    def is_stable(self, machine: SimMachine, seconds: float = STABLE_PERIOD) -> bool:
        """Whether the machine and its way to the leader were well for so long."""
        now, agent = self.sim.loop.now, agent_of(machine)
        if now - machine.kernel.disturbed_at < REPAIR_PERIOD or not _is_member(machine):
            return False
        if agent is not None and agent._node_id not in self.state.nodes:
            return False  # it was removed, and takes everything down
        return now - self._stable_since.get(_process_name(machine), now) >= seconds

    def _update_stability(self) -> None:
        now = self.sim.loop.now
        leader = next((host for host in self.sim.running if host.is_leader()), None)
        if leader is None or _process_name(leader) != self._leader or not self._is_healthy(leader):
            self._leader = _process_name(leader) if leader is not None else ""
            self._stable_since = {}
            return
        for machine in self.sim.machines.values():
            if self._is_healthy(machine) and self._reaches_leader(machine, leader):
                self._stable_since.setdefault(_process_name(machine), now)
            else:
                self._stable_since.pop(_process_name(machine), None)

    def _is_healthy(self, machine: SimMachine) -> bool:
        disk = machine.storage
        disk_ok = (
            disk.latency == SimStorage.HEALTHY_LATENCY and disk.capacity is None and not disk.failing_sync
        )
        engine_ok = machine.dockerd.up and not machine.dockerd.hanging
        alive = machine.process is not None and machine.process.alive and not machine.process.paused
        return (
            alive
            and _is_member(machine)
            and disk_ok
            and engine_ok
            and machine.crash_after is None
            and machine.kernel.is_healthy
        )

    def _reaches_leader(self, machine: SimMachine, leader: SimMachine) -> bool:
        agent, node = agent_of(machine), leader.program_state["node"]
        if agent is None or not agent.connected:
            return False
        # The leader, too: after its power was cut, agents do not know for a while that it was another life.
        session = node._member._manager._dispatcher.sessions.get(agent._node_id)
        if session is None or session.suspect:
            return False
        net, default = self.sim.net, LinkConditions()
        if machine is leader:  # who hears himself when he is cut off, but not while packets get lost
            return net.link(machine.host, machine.host) == default
        return all(not net.is_blocked(one.host, other.host) and net.link(one.host, other.host) == default
                   for one, other in ((machine, leader), (leader, machine)))  # fmt: skip

    # ------------------------------------------------------------ looks

    def start(self) -> None:
        """Look every now and then, from now on."""
        self.sim.net.schedule(CHECK_INTERVAL, self._run_checks)

    def _run_checks(self) -> None:
        self.check_count += 1
        self._update_stability()
        for rule, message in self._check_stale_backends():
            self.sim.report_violation(rule, message)
        self.sim.net.schedule(CHECK_INTERVAL, self._run_checks)

    def _check_stale_backends(self) -> Iterator[CheckFailure]:
        now = self.sim.loop.now
        for machine in self.sim.running:
            if not self.is_stable(machine):
                continue
            for address in sorted(programmed_backends(machine)):
                if address in self.serving_since:
                    continue
                removed_at = self.removed_at.get(address)
                if removed_at is None or now - removed_at > STALE_BACKEND_TIMEOUT:
                    since = f"for {now - removed_at:.2f} s" if removed_at is not None else "and never did"
                    yield (
                        "dead-backend",
                        f"a balancer of {machine.name} holds {address}, which gets no traffic {since}",
                    )


def _task_addresses(task: Task, network_id: str) -> Iterator[str]:
    if task.status.state in TERMINAL:
        return
    for attachment in task.networks:
        if attachment.network_id == network_id:
            yield from (addressing.strip_prefix(address) for address in attachment.addresses)


def _process_name(machine: SimMachine) -> str:
    """The machine's present program, by name."""
    return f"{machine.name}/{machine.incarnation}"


def programmed_backends(machine: SimMachine) -> frozenset[str]:
    """All backends of the balancers of a machine that somebody may use: where no container runs any more,
    its namespace may stay for as long as the Engine asks a driver that is away to give it back."""
    found: set[str] = set()
    rules, used = (
        machine.kernel.netfilter,
        {container.sandbox for container in machine.dockerd.all_containers},
    )
    for item in (entry for sandbox, entry in rules.sandboxes.items() if sandbox in used):
        for service in item.table.services:
            found.update(service.backends)
    if rules.mesh is not None:
        for port in rules.mesh.table.ports:
            found.update(port.backends)
    return frozenset(found)


def _is_member(machine: SimMachine) -> bool:
    """Whether its node is in the cluster, and not about to leave it."""
    return bool(machine.program_state.get("joined")) and not machine.program_state.get("leaving")


def agent_of(machine: SimMachine) -> Any:
    """The machine's agent, if one lives."""
    member: Any = getattr(machine.program_state.get("node"), "_member", None) if machine.running else None
    return member._agent if member is not None else None
