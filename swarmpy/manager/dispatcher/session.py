"""Leader-side state of one agent session: the desired assignments and what has been sent."""

import asyncio
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from operator import is_

from msgspec.structs import replace

from swarmpy.manager.dispatcher.table_cache import NetworkSync
from swarmpy.model import codec
from swarmpy.model import messages as m
from swarmpy.model.kinds import REGISTRY, Reference
from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.model.objects import ADOPTED_LABEL, Service, Task
from swarmpy.model.specs import endpoint_view, template_view
from swarmpy.plan.cluster import disk_settings as disks
from swarmpy.plan.dependencies.holds import is_awaited
from swarmpy.plan.lookup import local_ports
from swarmpy.plan.lookup.predecessors import predecessors
from swarmpy.plan.network.gaps import NO_DUTIES, ListenerDuties, listener_duties
from swarmpy.plan.orchestrator import completion, image_checks
from swarmpy.plan.orchestrator.health import is_left_to_leader, may_migrate
from swarmpy.plan.releases.lifecycle_hooks import hooks_must_pass
from swarmpy.plan.volumes import checkpoints, kept_folders, replicas, scratch
from swarmpy.plan.volumes.affinity import exclusive_volumes
from swarmpy.plan.volumes.hostnames import kept_hostname
from swarmpy.plan.volumes.missing import expected_volumes
from swarmpy.plan.volumes.survey import start_marks
from swarmpy.ports import Channel
from swarmpy.state.cluster_state import ClusterState
lazy from swarmpy.plan.http_routes.expectations import expected_answers

MAX_MESSAGE_BYTES = 15_000_000
"""Bytes of tasks after which a message is split. The limit in pki/authorization.py allows one more task."""

MAX_UNCOMMITTED = 10
"""Maximum messages per node waiting for a commit; beyond that the leader stops reading. Agents stay below
this (`agent.session.MAX_UNACKED_BATCHES`).
"""


def build_assignment(task: Task, service: Service | None, state: ClusterState) -> m.AssignedTask:
    """Build the agent's view of a task. `service` is None if the service was removed."""
    node_local = (
        m.NodeNetwork(id=network.id, spec=network.spec, aliases=item.aliases, driver_opts=item.driver_opts)
        for item in task.networks
        if not item.addresses and (network := state.networks.get(item.network_id)) is not None
    )
    # A canary is probed on the routes of its own spec.
    own = service.requested if service is not None and task.is_canary else service
    source = kept_folders.source_of(state, task)
    return m.AssignedTask(
        id=task.id,
        service_id=task.service_id,
        service_name=task.service_name,
        slot=task.slot,
        node_id=task.node_id,
        template=task.template,
        endpoint=local_ports.endpoint_of(state, service, task),
        desired=_desired_state(state, task),
        auth=task.auth,
        service_labels=own.view.labels if own else {},
        state=task.status.state,
        networks=tuple(network for network in task.networks if network.addresses),
        generic=task.generic,
        joins=task.joins,
        job=bool(task.job or task.one_off),
        node_networks=tuple(node_local),
        exclusive_volumes=tuple(sorted(exclusive_volumes(state, service, task))),
        marks=start_marks(state, service, task),
        expected_volumes=expected_volumes(state, service, task),
        scratch_folders=tuple(
            one.source for one in scratch.folders(state, task.service_name, task.view.container)
        ),
        replicated_volumes=tuple(volume.name for volume in replicas.mounted_by(state, task)),
        kept_hostname=kept_hostname(state, service, task),
        log_driver=None if task.view.log_driver else disks.default_log_driver(state),
        may_complete=not task.one_off and completion.is_watched(service),
        rotate_logs=disks.rotates_logs(state),
        awaited=service is not None
        and task.status.state < TaskState.RUNNING
        and _must_open_port(state, service),
        expected_answers=_expected_answers(state, service, task),
        keeps_unhealthy=is_left_to_leader(state, service, task),
        may_migrate=may_migrate(state, service, task),
        image_check=image_checks.duty(state, service, task),
        hooks_must_pass=hooks_must_pass(state, service, task),
        predecessors=_container_holders(state, task),
        reuse=task.status.reuse,
        copied_from=source.id if source else "",
    )


def _container_holders(state: ClusterState, task: Task) -> tuple[str, ...]:
    if task.in_place is None or task.status.state >= TaskState.STARTING:
        return ()
    return tuple(old.id for old in predecessors(state, task) if old.node_id == task.node_id)


def _must_open_port(state: ClusterState, service: Service) -> bool:
    """Return whether a task of the service must listen on a port before it counts as running.

    That is so if another service waits for it, or if a database is changing to a new major version. A new
    version that refuses its data files must never count as running, or the files could not be restored.
    """
    return is_awaited(state, service) or checkpoints.is_changing_major_version(service)


def _desired_state(state: ClusterState, task: Task) -> TaskState:
    """Return the state that the node is told to bring the task to."""
    if task.kept or task.is_resumable:
        return TaskState.RUNNING
    if task.reboot_wait is not None and task.desired is TaskState.RUNNING:
        return TaskState.READY
    return TaskState.READY if checkpoints.delays_start(state, task) else task.desired


def _expected_answers(
    state: ClusterState, service: Service | None, task: Task
) -> tuple[tuple[str, str], ...]:
    if service is None or task.status.state >= TaskState.RUNNING or not endpoint_view(task.endpoint).routed:
        return ()
    return expected_answers(state, service, task)


@dataclass(slots=True, weakref_slot=True, eq=False)
class Session:
    """An open agent session. `sent_tasks` holds the assignment last sent for each task."""

    node_id: str
    channel: Channel
    last_seen: float
    dirty: asyncio.Event = field(default_factory=asyncio.Event)
    sent_tasks: dict[str, m.AssignedTask] = field(default_factory=dict)
    assignment_cache: dict[str, tuple[Task, Service | None, m.AssignedTask]] = field(default_factory=dict)
    """The last assignment built for each task, with the task and service it was built from."""
    _cached_for: tuple[object, ...] = None, None, None
    """What `assignment_cache` was built from: the cluster object, and the indexes of the services'
    dependencies and holds.
    """
    payloads: set[Reference] = field(default_factory=set)
    """Secrets and configs sent to the agent."""
    _files: dict[str, set[Reference]] = field(default_factory=dict)
    """The secrets and configs that each task template needs, by template."""
    seq: int = 0
    period: float = 0.0
    """The agent's heartbeat period in seconds. It is the period that the Welcome gave, until a heartbeat
    shows that the agent uses a new one.
    """
    suspect: bool = False
    registered: asyncio.Event = field(default_factory=asyncio.Event)
    """Set once the node is recorded as ready for this session."""
    uncommitted: asyncio.Queue[m.StatusBatch | m.DescriptionUpdate | None] = field(
        default_factory=lambda: asyncio.Queue(MAX_UNCOMMITTED)
    )
    """Messages waiting for a commit. None means that a suspect node is responsive again."""
    running_tasks: asyncio.Queue[m.RunningTask] | None = None
    """The answers to a `TasksRequest`, while one is open."""
    cluster: m.ClusterUpdate | None = None
    networks: NetworkSync = field(default_factory=NetworkSync)
    unreachable_peers: tuple[str, ...] = ()
    """Addresses of the nodes that this node cannot reach. Used only for logging."""
    send_lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    claim: m.Claim | None = None
    last_ping: int = 0
    pings: dict[int, asyncio.Future[bool]] = field(default_factory=dict)
    """The result of each unanswered ping, by number."""

    @property
    def instance(self) -> int | None:
        """The agent's instance, or None if it made no claim."""
        return self.claim.instance if self.claim else None

    async def ping(self, timeout: float) -> bool:
        """Return whether the agent answers within `timeout` seconds. Returns early if the session ends."""
        number = self.last_ping = self.last_ping + 1
        answered = self.pings[number] = asyncio.get_running_loop().create_future()
        try:
            if self.channel.try_send(m.to_body(m.Ping(number=number))):
                await asyncio.wait({answered}, timeout=timeout)
            return answered.done() and answered.result()
        finally:
            self.pings.pop(number, None)

    def end_ping(self, number: int, *, answered: bool) -> None:
        """Deliver the result of a ping, unless it has timed out."""
        if (result := self.pings.pop(number, None)) is not None:
            result.set_result(answered)

    def desired_assignments(self, state: ClusterState) -> dict[str, m.AssignedTask]:
        """Return the node's desired assignments by task ID."""
        required = state.indexes["service", "requires"]
        sources = state.cluster, required, state.indexes["service", "held"]
        is_same_cluster = all(map(is_, self._cached_for, sources, strict=True))
        self._cached_for = sources
        settled = self.assignment_cache if is_same_cluster else {}
        services = state.services.rows
        cache: dict[str, tuple[Task, Service | None, m.AssignedTask]] = {}
        duties: dict[str, dict[str, ListenerDuties]] = {}
        for key, task in (state.task_map_on(self.node_id) or {}).items():
            match settled.get(key):
                # Reuse the entry of a task that has started. A checkpoint can delay only a start. Listener
                # duties apply only to a service that others require, or to a task that shares another task's
                # namespaces.
                case (known, Service() as service, _) as entry if (
                    known is task
                    and task.status.state >= TaskState.RUNNING
                    and service is services.get(service.id)
                    and service.name.lower() not in required
                    and not task.joins
                ):
                    cache[key] = entry
                case _ if task.status.state >= TaskState.ASSIGNED:
                    cache[key] = self._assign(state, task, duties)
        self.assignment_cache = cache
        return {key: cached[2] for key, cached in cache.items()}

    def _assign(
        self, state: ClusterState, task: Task, duties: dict[str, dict[str, ListenerDuties]]
    ) -> tuple[Task, Service | None, m.AssignedTask]:
        """Return the task's entry for `assignment_cache`. `duties` caches listener duties by service."""
        service = state.services.get(task.source_id)
        entry = self.assignment_cache.get(task.id)
        if entry is not None and entry[2].desired is not _desired_state(state, task):
            entry = None
        if entry is not None and entry[2].keeps_unhealthy != is_left_to_leader(state, service, task):
            entry = None
        if entry is not None and entry[2].image_check != image_checks.duty(state, service, task):
            entry = None
        if entry is None or entry[0] is not task or entry[1] is not service:
            entry = (task, service, build_assignment(task, service, state))
        if task.source_id not in duties:  # they depend on the slot's other tasks
            duties[task.source_id] = listener_duties(state, service)
        own = duties[task.source_id].get(task.id, NO_DUTIES)
        return entry if own == _duties_of(entry[2]) else (task, service, replace(entry[2], **own._asdict()))

    async def send(self, message: m.LeaderMessage) -> None:
        """Send one message; concurrent sends are serialized. Raises TransportError."""
        async with self.send_lock:
            await self.channel.send(m.to_body(message))

    async def send_payloads(self, state: ClusterState) -> None:
        """Send the secrets and configs used by unfinished tasks in `assignment_cache`, and withdraw the rest.

        Each is sent separately, so that other messages can pass between large ones. Raises TransportError.
        """
        templates = {
            task.template
            for task, _, _ in self.assignment_cache.values()
            # An adopted task has its files already, and its spec is only what the node has reported.
            if task.status.state not in TERMINAL and ADOPTED_LABEL not in task.labels
        }
        known = self._files
        self._files = {text: known[text] if text in known else _files_of(text) for text in templates}
        needed = set[Reference]().union(*self._files.values())
        sent = self.payloads
        self.payloads = needed
        if withdrawn := sorted(key for _, key in sent - needed):
            await self.send(m.Payloads(removed=tuple(withdrawn)))
        for kind, key in sorted(needed - sent):
            item = state.table(REGISTRY[kind]).get(key)
            payload = (
                m.Payload(id=key, data=item.data, templated=item.view.templated)
                if item
                else m.Payload(id=key)
            )
            await self.send(m.Payloads(added=(payload,)))

    async def send_assignments(
        self, *, full: bool, tasks: Sequence[m.AssignedTask], removed: tuple[str, ...]
    ) -> None:
        """Send assignment changes, split into several messages if needed. Raises TransportError."""
        parts = list(split_assignments(tasks))
        for number, part in enumerate(parts, 1):
            self.seq += 1
            message = m.Assignments(
                seq=self.seq, full=full, tasks=part, removed=removed, more=number < len(parts)
            )
            await self.send(message)


def _files_of(template: str) -> set[Reference]:
    return {(file.kind, file.id) for file in template_view(template).container.files}


def split_assignments(tasks: Iterable[m.AssignedTask]) -> Iterator[tuple[m.AssignedTask, ...]]:
    """Split `tasks` at MAX_MESSAGE_BYTES. Always yields at least one part, which may be empty."""
    part = list[m.AssignedTask]()
    size = 0
    for task in tasks:
        if size > MAX_MESSAGE_BYTES:
            yield tuple(part)
            part = []
            size = 0
        part.append(task)
        size += len(codec.encode(task))
    yield tuple(part)


def needs_resend(new: m.AssignedTask, old: m.AssignedTask | None) -> bool:
    """Return whether the assignment must be sent. Observed state is ignored, as the agent is its source."""
    if old is None or new is old:
        return old is None
    return _significant_fields(new) != _significant_fields(old) or _duties_of(new) != _duties_of(old)


def _duties_of(task: m.AssignedTask) -> tuple[bool, int | None, bool]:
    return task.counts_listeners, task.expected_listeners, task.must_listen


def _significant_fields(task: m.AssignedTask) -> tuple[object, ...]:
    spec = (task.template, task.auth, task.endpoint, task.networks, task.service_labels)
    return task.desired, task.keeps_unhealthy, task.may_migrate, task.image_check, spec
