"""Data plane safety checks: compares kernel state with the leader's decisions during a run.

Covers stale backends, acknowledged drains and duplicate container addresses. A machine is checked only after
it and its path to the leader have been healthy for a while, because a partitioned node cannot be up to date.
"""

from collections.abc import Iterable, Iterator
from typing import Any

from swarmpy.model.lifecycle import TERMINAL, NodeState, TaskState
from swarmpy.model.network import addressing
from swarmpy.model.objects import Network, Task
from swarmpy.plan.agent.network.endpoints import OPTION_PREFIX
from swarmpy.plan.agent.tasks import readiness
from swarmpy.plan.network.gaps import interim_backends
from swarmpy.plan.orchestrator.drain_delay import ACK_TIMEOUT, drain_delay
from swarmpy.sim.checkers.base import Checker, CheckFailure, Transition
from swarmpy.sim.fakes.containers import Container
from swarmpy.sim.fakes.disk import SimStorage
from swarmpy.sim.fakes.environment import SimMachine, Simulation
from swarmpy.state.cluster_state import ClusterState

NODE_LABEL = "com.docker.swarm.node.id"
CHECK_INTERVAL = 0.25
"""Virtual seconds between checks."""
STALE_BACKEND_TIMEOUT = 1.0
"""Seconds that a load balancer may keep a backend after the leader removed it."""
STABLE_PERIOD = 3.0
"""Seconds that a machine must be healthy before it is checked."""
REPAIR_PERIOD = 8.0
"""Like `STABLE_PERIOD`, after a kernel fault. The agent inspects links only every few seconds."""
MIN_DRAIN_FRACTION = 0.85
"""Minimum fraction of the drain delay that must elapse. Allows for a fast clock on the leader."""


def task_id_of(container: Container) -> str:
    """Return the container's task ID, or ""."""
    return container.task_id


def addresses_of(container: Container) -> Iterator[tuple[str, str]]:
    """Yield (network ID, address) for each of the container's cluster network addresses."""
    for options in container.networks.values():
        for address in options.get(OPTION_PREFIX + "addresses", "").split(","):
            if address:
                yield options.get(OPTION_PREFIX + "network", ""), addressing.strip_prefix(address)


def serving_tasks(tasks: Iterable[Task], state: ClusterState) -> Iterator[Task]:
    """Yield the tasks that should receive traffic. Deliberately independent of the planner's version."""
    candidates = sorted(_running_tasks(tasks, state), key=lambda task: task.created_at)
    newest = {(task.service_id, task.slot or task.node_id): task for task in candidates}
    yield from newest.values()


def _backends(state: ClusterState, network: Network) -> list[Task]:
    attached = (state.task_map_in(network.id) or {}).values()
    tasks = list(serving_tasks(attached, state))
    if not network.view.ingress:
        tasks += (state.tasks[key] for key in sorted(interim_backends(state, attached)))
    return tasks


def _running_tasks(tasks: Iterable[Task], state: ClusterState) -> Iterator[Task]:
    """Yield the tasks that could receive traffic, including those on standby."""
    served_services: set[str] = set()
    disconnected: list[Task] = []
    resumable: list[Task] = []
    for task in tasks:
        node = state.nodes.get(task.node_id)
        if task.is_resumable and node is not None and node.liveness.may_serve:
            resumable.append(task)
        if task.status.state is not TaskState.RUNNING or task.desired is not TaskState.RUNNING:
            continue
        if node is None or node.status.state is NodeState.DOWN:
            continue
        if node.status.state is NodeState.DISCONNECTED:
            disconnected.append(task)
        else:
            served_services.add(task.service_id)
            yield task
    for fallback in (disconnected, resumable):
        yield from (task for task in fallback if task.service_id not in served_services)
        served_services.update(task.service_id for task in fallback)


class NetworkChecker(Checker):
    """Tracks which backends should serve, and checks load balancers and containers against that."""

    def __init__(self, sim: Simulation) -> None:
        self.sim = sim
        self.state = ClusterState()
        """The latest cluster state."""
        self.serving_since: dict[str, float] = {}
        """Time at which each address became a backend."""
        self.removed_at: dict[str, float] = {}
        """Time at which each address stopped being a backend."""
        self.published_at: dict[str, float] = {}
        """Time at which each service got its current VIPs and ports."""
        self._readiness_timeouts: dict[str, float] = {}
        """The shortest readiness timeout that each service ever had, in seconds. A rollback does not change
        the timeout of running tasks.
        """
        self.check_count = 0
        self.late_listeners = 0
        """Number of tasks that became backends and did not listen immediately at startup."""
        self._serving: dict[str, frozenset[str]] = {}
        self._stable_since: dict[str, float] = {}
        self._leader = ""

    # ------------------------------------------------------------ leader decisions

    def check_transition(self, transition: Transition) -> Iterator[CheckFailure]:
        """Update the expected backends and check tasks that have just become backends."""
        old = transition.old
        new = transition.new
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
            tasks = _backends(new, network)
            current = frozenset(address for task in tasks for address in _task_addresses(task, key))
            before = self._serving.get(key, frozenset())
            self._serving[key] = current
            for address in sorted(before - current):
                self.removed_at[address] = now
                self.serving_since.pop(address, None)
            for address in sorted(current - before):
                self.removed_at.pop(address, None)
                self.serving_since[address] = now
            for task in (one for one in tasks if one.status.state is TaskState.RUNNING):
                previous_task = old.tasks.rows.get(task.id)
                if previous_task is None or previous_task.status.state is not TaskState.RUNNING:
                    yield from self._check_new_backend(task)
        for key in sorted(set(self._serving) - {network.id for network in new.networks}):
            for address in self._serving.pop(key):
                self.removed_at[address] = now
                self.serving_since.pop(address, None)

    def _check_new_backend(self, task: Task) -> Iterator[CheckFailure]:
        """Check that a new backend is healthy, programmed and listening."""
        machine = self.machine_of(task.node_id)
        container = self.container_of(task.id, machine)
        if machine is None or container is None or container.state != "running":
            return
        if container.health == "unhealthy" or (container.health == "starting" and not container.passed_early):
            yield "healthy-first", f"task {task.name} receives traffic while {container.health}"
        flushed = (
            machine.kernel.flushed_at > 0 and self.sim.loop.now - machine.kernel.flushed_at < REPAIR_PERIOD
        )
        if container.networks and not flushed and container.sandbox not in machine.kernel.netfilter.sandboxes:
            yield "wired-first", f"task {task.name} receives traffic before its sandbox is programmed"
        if container.listens_at > container.start_time and readiness.awaited_ports(task.endpoint):
            self.late_listeners += 1
        for port in self.refused_ports(task, container):
            yield "listens-first", f"task {task.name} receives traffic before it listens on port {port}"

    def refused_ports(self, task: Task, container: Container) -> list[int]:
        """Return the ports that a running task is not yet listening on, within its readiness timeout.

        Empty for a container with a health check, which takes precedence.
        """
        now = self.sim.loop.now
        timeout = self._readiness_timeouts.get(task.service_id, readiness.DEFAULT_WAIT)
        if container.state != "running" or container.health or now - container.start_time >= timeout:
            return []
        return [
            port
            for port in sorted(readiness.awaited_ports(task.endpoint))
            if not container.is_listening(port, now)
        ]

    def machine_of(self, node_id: str) -> SimMachine | None:
        """Return the machine that runs `node_id`, or None."""
        node = self.state.nodes.get(node_id)
        machine = self.sim.machines.get(node.hostname) if node is not None else None
        agent = agent_of(machine) if machine is not None else None
        return machine if agent is None or agent._node.node_id == node_id else None

    @staticmethod
    def container_of(task_id: str, machine: SimMachine | None) -> Container | None:
        """Return the task's container on `machine`, or None."""
        found = machine.dockerd.all_containers if machine is not None else []
        return next((item for item in found if task_id_of(item) == task_id), None)

    # ------------------------------------------------------------ container events

    def on_container_start(self, machine: SimMachine, container: Container) -> None:
        """Check that no other running container has the same address on the same network."""
        own_addresses = set(addresses_of(container))
        if not own_addresses or self._is_orphaned(container):
            return
        for other_machine in self.sim.machines.values():
            for other in other_machine.dockerd.all_containers:
                if other is container or other.state != "running" or self._is_orphaned(other):
                    continue
                for _, address in sorted(own_addresses & set(addresses_of(other))):
                    both = f"{container.name} on {machine.name} and {other.name} on {other_machine.name}"
                    self.sim.report_violation("address-really-once", f"{address} is used by both {both}")

    def _is_orphaned(self, container: Container) -> bool:
        """Whether the container's node has left the cluster, which can then no longer stop it."""
        return container.labels.get(NODE_LABEL, "") not in self.state.nodes

    def on_container_stop(self, machine: SimMachine, container: Container) -> None:
        """Check that a container was drained from all load balancers before being signaled to stop."""
        task = self.state.tasks.get(task_id_of(container))
        if task is None or task.desired <= TaskState.RUNNING or task.status.state is not TaskState.RUNNING:
            return
        node = self.state.nodes.get(task.node_id)
        if node is None or node.status.state is not NodeState.READY:
            return  # the node left or is unresponsive, so no drain is awaited
        if container.sandbox in machine.kernel.stack.disconnected:
            return  # the agent may stop a container that lost its link
        if machine.program_state.get("leaving"):
            return  # the leave notification is best effort and may not have reached the leader
        if task.id in interim_backends(self.state, [task]):
            self.sim.report_violation("drain-delay", f"{container.name} was stopped before its withdrawal")
        now = self.sim.loop.now
        service = self.state.services.get(task.service_id)
        drain = drain_delay(service.view.labels if service else {})
        for _, address in addresses_of(container):
            removed_at = self.removed_at.get(address)
            if removed_at is None:
                continue
            if now - removed_at < MIN_DRAIN_FRACTION * drain:
                early = (
                    f"{now - removed_at:.2f} s after leaving load balancing; its drain delay is {drain:g} s"
                )
                self.sim.report_violation("drain-delay", f"{container.name} was signaled to stop {early}")
            if now - removed_at > ACK_TIMEOUT + MIN_DRAIN_FRACTION * drain:
                continue  # the acknowledgement timeout has expired
            for other in self.sim.running:
                if self._stable_since.get(
                    _process_name(other), now
                ) <= removed_at - STABLE_PERIOD and address in programmed_backends(other):
                    self.sim.report_violation(
                        "acknowledged-drain",
                        f"{container.name} was signaled to stop while {address} is still a backend on "
                        f"{other.name}",
                    )

    # ------------------------------------------------------------ stability

    def is_stable(self, machine: SimMachine, seconds: float = STABLE_PERIOD) -> bool:
        """Whether the machine and its path to the leader have been healthy for `seconds`."""
        now = self.sim.loop.now
        agent = agent_of(machine)
        if now - machine.kernel.disturbed_at < REPAIR_PERIOD or not _is_member(machine):
            return False
        if agent is not None and agent._node.node_id not in self.state.nodes:
            return False  # a removed node tears everything down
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
        agent = agent_of(machine)
        node = leader.program_state["node"]
        if agent is None or not agent.connected:
            return False
        # Check the leader's side too: agents take a while to notice that it restarted after a power loss.
        session = node._member._manager._dispatcher.sessions.get(agent._node.node_id)
        if session is None or session.suspect:
            return False
        net = self.sim.net
        if machine is leader:  # partitions do not affect loopback traffic, but packet loss does
            return net.is_healthy(machine.host, machine.host)
        return all(
            not net.is_blocked(one.host, other.host) and net.is_healthy(one.host, other.host)
            for one, other in ((machine, leader), (leader, machine))
        )

    # ------------------------------------------------------------ periodic checks

    def start(self) -> None:
        """Schedule the periodic checks."""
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
                    since = (
                        f"removed {now - removed_at:.2f} s ago" if removed_at is not None else "never serving"
                    )
                    yield (
                        "dead-backend",
                        f"load balancer on {machine.name} has stale backend {address} ({since})",
                    )


def _task_addresses(task: Task, network_id: str) -> Iterator[str]:
    if task.status.state in TERMINAL:
        return
    for attachment in task.networks:
        if attachment.network_id == network_id:
            yield from (addressing.strip_prefix(address) for address in attachment.addresses)


def _process_name(machine: SimMachine) -> str:
    """Return a name that identifies the machine's current process run."""
    return f"{machine.name}/{machine.incarnation}"


def programmed_backends(machine: SimMachine) -> frozenset[str]:
    """Return the backends of all load balancers in use on `machine`, including the routes' proxy.

    Sandboxes without a running container are skipped: they linger while the Engine retries an unavailable
    network driver.
    """
    found: set[str] = set()
    rules = machine.kernel.netfilter
    used = {container.sandbox for container in machine.dockerd.all_containers}
    for item in (entry for sandbox, entry in rules.sandboxes.items() if sandbox in used):
        for service in item.table.services:
            found.update(service.backends)
    if rules.mesh is not None:
        for port in rules.mesh.table.ports:
            found.update(port.backends)
    if (proxy := machine.kernel.proxy.config) is not None:
        found.update(server.address for backend in proxy.backends for server in backend.servers)
    return frozenset(found)


def _is_member(machine: SimMachine) -> bool:
    """Whether the machine's node has joined and is not leaving."""
    return bool(machine.program_state.get("joined")) and not machine.program_state.get("leaving")


def agent_of(machine: SimMachine) -> Any:
    """Return the machine's running agent, or None."""
    member: Any = getattr(machine.program_state.get("node"), "_member", None) if machine.running else None
    return member._agent if member is not None else None
