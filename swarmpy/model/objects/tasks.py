"""Tasks, with the status that their nodes report."""

from typing import Literal

import msgspec

from swarmpy.model.codec import StrictStruct
from swarmpy.model.ids import SHORT_ID_LENGTH
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.limits import MAX_REPLICAS
from swarmpy.model.objects.base import Object
from swarmpy.model.objects.networks import Attachment
from swarmpy.model.objects.nodes import Resource
from swarmpy.model.specs import EndpointSpec, TaskTemplate, endpoint_view, template_view

RUN_ACTIVE, RUN_ENDED = "active", "ended"
"""Values of `Task.run_state`."""
PULL_LABEL = "io.swarmpy.pull-only"
"""Task label: the task only fetches an update's image, and is never started."""
PULLED_ON_LABEL = "io.swarmpy.pulled-on"
"""Task label: the ID of the node that has fetched the task's image, which the scheduler prefers."""
FENCED_LABEL = "io.swarmpy.fenced"
"""Task label: the name of the task's replicated volume that has failed over to another node."""
ADOPTED_LABEL = "io.swarmpy.adopted"
"""Task label: the task was started after the backup that the cluster was restored from."""
ADOPTED, KEPT, RELEASED = "current", "kept", "released"
"""The label's values: the task matches its service, is to be replaced but still serves, or may stop."""
WITHDRAWN_LABEL = "io.swarmpy.withdrawn"
"""Task label: the task is retired, and the requests of the routes in front of it no longer keep it in load
balancing.
"""
RESUMABLE_LABEL = "io.swarmpy.resumable"
"""Task label: the task was shut down only because its node is down. The value is that node's boot ID."""


class PortStatus(msgspec.Struct, frozen=True):
    """A host port that the Engine published for a container."""

    protocol: str
    target: int
    published: int


class Reuse(msgspec.Struct, frozen=True, gc=False):
    """A container that a task has taken over from an earlier one. Times are by its node's clock (ns)."""

    container_id: str
    since: int
    """From when the container's output is this task's."""
    finished_at: int
    """When the container last exited before that."""


ImageCheck = Literal["", "pending", "failing", "passed"]


class TaskStatus(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """A task's last observed status. `at` is when the state was reached; `err` is shown to the user."""

    state: TaskState = TaskState.NEW
    at: int = 0
    message: str = "created"
    err: str = ""
    container_id: str = ""
    reuse: Reuse | None = None
    """Set if that container was restarted in place."""
    hostname: str = ""
    """The container's hostname if that was kept from an earlier task; see plan/volumes/hostnames.py."""
    pid: int = 0
    exit_code: int = 0
    ports: tuple[PortStatus, ...] = ()
    image_volumes: tuple[str, ...] = ()
    """Paths of the running container's volumes that only its image declares."""
    exposed_ports: tuple[int, ...] = ()
    """The TCP ports that the running container exposes. If there is one, it is the default for routes."""
    unlimited_logs: bool = False
    """Whether the running container's log file is never rotated."""
    has_listened: bool = msgspec.field(default=False, name="stays_up")
    """For a task that may complete, whether its node has seen it listen."""
    is_own_exit: bool = msgspec.field(default=False, name="was_brief")
    """For a task that may complete, whether its node saw it exit with 0 by itself, without
    having listened.
    """
    answers: tuple[tuple[str, int], ...] = ()
    """By route, the lowest HTTP status with which it has answered a readiness probe."""
    reusable_volumes: tuple[tuple[str, str], ...] = ()
    """The (path, volume name) of each anonymous volume that the Engine created for the running container, for
    its image or for a mount without a source, and that a later task could take over. Disposable mounts are
    left out.
    """
    empty_volumes: tuple[str, ...] = ()
    """Paths of the image's volumes, kept or not, that held nothing written by a task when the node last
    inspected them. Any other volume may hold data. For a task that has ended, they were inspected after its
    exit.
    """
    kept_files: tuple[str, ...] = ()
    """Files in its volumes that stayed although its image changed them; see adapters/volumes/shipped.py."""
    layer_databases: tuple[str, ...] = ()
    """Unused. A stored field is never removed."""
    refused_calls: tuple[str, ...] = ()
    """The first calls that its read-only Docker socket has refused; see model/api_calls.py."""
    covered_volumes: tuple[str, ...] = ()
    """Paths at which the container's image declares a volume, and the task mounts one."""
    missing_volumes: tuple[str, ...] = ()
    """The missing volumes that kept the task's container from being created."""
    listeners: int | None = None
    """How many listeners it had when it was to be replaced. Counted only for a task behind a route."""
    unhealthy: bool = False
    """Whether its container fails its health check and was left running. `err` then has the output."""
    image_check: ImageCheck = ""
    """The result of a health check that only the task's image declares, if its node was asked to
    report that.
    """


HealthAction = Literal["", "stop", "replace"]


class TaskHealth(StrictStruct, frozen=True, kw_only=True, gc=False):
    """The leader's record of a task that has failed its health check, or that replaces such a task."""

    since: int = 0
    """When `status.unhealthy` last changed (cluster time, ns)."""
    action: HealthAction = ""
    restarts: int = 0
    """How often in a row the slot's task was restarted or replaced as unhealthy, without a
    lasting recovery.
    """
    start_allowance: int = 0
    """How long (ns) the task may take to become healthy, if the Engine gives up earlier."""


class InPlace(StrictStruct, frozen=True, kw_only=True, gc=False):
    """What a task that may restart its slot's container inherits; see `plan.orchestrator.in_place`."""

    predecessors: tuple[str, ...]
    """The IDs of the tasks that may have the container, newest first."""
    exits: int = 0
    """How often in a row the container has exited without recovering."""
    is_trial: bool = False
    """Whether this task leaves the old container alone, and tries a new container instead."""


class OneOff(StrictStruct, frozen=True, kw_only=True, gc=False):
    """What a task of `swarmpy run` has beyond other tasks."""

    service: str
    """The ID of the service that it was made from."""
    until: int
    """When it is removed unless its client renews it (cluster time, ns)."""
    hold: bool = False
    """Whether it may stop the tasks that use its single-writer volumes."""
    delivered: bool = False
    """Whether all its output was sent to the client."""


class LastProbe(StrictStruct, frozen=True, kw_only=True, gc=False):
    """What a service's old tasks answered to the readiness probe just before an update."""

    at: int
    errors: tuple[tuple[str, int], ...] = ()
    """The HTTP status of each route that answered with 4xx or 5xx."""


class RebootWait(StrictStruct, frozen=True, kw_only=True, gc=False):
    """Why a task's node is not told to start it yet, and until when at the latest (cluster time, ns)."""

    until: int
    reason: str


class Task(Object, frozen=True, kw_only=True, tag="task"):
    """One run of one slot of a service.

    `id`, `service_id` and `slot` never change, nor does `node_id` once set. `slot` is 0 for global services,
    whose tasks are identified by node.
    """

    service_id: str
    service_name: str
    slot: int = 0
    node_id: str = ""
    template: str = "{}"
    """The TaskTemplate that the task runs, as JSON."""
    endpoint: str = "{}"
    """The EndpointSpec that the task was created with, as JSON."""
    spec_version: int = 0
    """The service's `spec_version` when the task was created."""
    auth: str = ""
    desired: TaskState = TaskState.RUNNING
    status: TaskStatus = TaskStatus()
    state_since: int = 0
    """When `status.state` last changed (cluster time, ns). `status.at` uses the node's clock."""
    ran_for: int = 0
    """How long the task ran, in ns; 0 until it terminates, or if it never ran."""
    not_before: int = 0
    """End of the restart delay (cluster time, ns), until which the desired state is READY; 0 for no delay."""
    replaces: str = ""
    """ID of the task that this one replaces and waits for to stop; "" if none."""
    labels: dict[str, str] = {}
    networks: tuple[Attachment, ...] = ()
    """Network attachments in template order, with the ingress network last."""
    generic: tuple[Resource, ...] = ()
    """Generic resources assigned by the scheduler."""
    job: str = ""
    """The mode of its service if that is a job. A job's task is stored with the desired state RUNNING, which
    the API shows as "complete"."""
    run_state: str = ""
    """For a scheduled job, whether the task's run is active or has ended. An ended one occupies no slot."""
    volumes_recorded: bool = False
    """Whether the task has run and its named volumes were entered in `Volume` objects."""
    after_hold: bool = False
    """Whether it replaces a task that a volume hold stopped. It follows the volume, whatever its affinity."""
    joins: str = ""
    """ID of the task whose namespaces it shares. The scheduler sets it along with the node."""
    has_sharers: bool = False
    """Whether other services joined its service's namespaces when the task was created. Its node must then
    suit those services too.
    """
    volumes_surveyed: bool = False
    """Whether the nodes have been asked which of them has its volumes."""
    binds_recorded: bool = False
    binds_surveyed: bool = False
    """Like `volumes_recorded` and `volumes_surveyed`, for the sources of its bind mounts and `BindSource`
    objects.
    """
    may_complete: bool = False
    """Whether the task's own exit with 0 completes it, so that it is not restarted. That is decided when the
    exit is reported; see `plan.orchestrator.completion`.
    """
    one_off: OneOff | None = None
    """Set for a one-off command. `service_id` is then its own ID, so it gets no replacement or traffic."""
    withheld_repair: str = ""
    """Why a repair would have stopped or moved it during the present pause; see `plan.pause`."""
    health: TaskHealth | None = None
    """See `plan.orchestrator.health`."""
    last_probe: LastProbe | None = None
    """See `plan.orchestrator.old_tasks`."""
    in_place: InPlace | None = None
    reboot_wait: RebootWait | None = None
    """See `plan.dependencies.reboots`."""

    @property
    def source_id(self) -> str:
        """The ID of the service whose labels and permissions apply to it."""
        return self.one_off.service if self.one_off else self.service_id

    @property
    def slot_key(self) -> int | str:
        """The key shared by a task and its replacements: a number from 1, or the node ID in the global modes.
        The slots of a replicated job begin at 0, as in Swarm.
        """
        return self.slot + 1 if self.job == "replicated-job" else self.slot or self.node_id

    @property
    def default_hostname(self) -> str:
        """The hostname of its container if the spec sets none, or "" before it has a container."""
        return self.status.hostname or self.status.container_id[:SHORT_ID_LENGTH]

    @property
    def is_canary(self) -> bool:
        """Whether this is one of a canary's extra tasks, which have slots that no replica can have."""
        return self.slot > MAX_REPLICAS

    @property
    def only_pulls(self) -> bool:
        """Whether the task only fetches an update's image (see `plan.orchestrator.update_pull`)."""
        return PULL_LABEL in self.labels

    @property
    def is_fenced(self) -> bool:
        """Whether the task has lost its replicated volume, so that nothing needs to wait for it to stop."""
        return FENCED_LABEL in self.labels

    @property
    def kept(self) -> bool:
        """Whether the task goes on serving, whatever its desired state, until its replacement can run."""
        return self.labels.get(ADOPTED_LABEL) == KEPT and self.status.state is TaskState.RUNNING

    @property
    def is_resumable(self) -> bool:
        """Whether the task goes on running if its node returns (see `plan.orchestrator.resumption`)."""
        return (
            RESUMABLE_LABEL in self.labels
            and self.desired is TaskState.SHUTDOWN
            and self.status.state is TaskState.RUNNING
        )

    @property
    def is_healthy(self) -> bool:
        """Whether the task runs, is meant to, and does not fail its health check."""
        return self.desired is self.status.state is TaskState.RUNNING and not self.status.unhealthy

    @property
    def health_changed_at(self) -> int:
        """When the task last changed its state or its health (cluster time, ns)."""
        return max(self.state_since, self.health.since if self.health else 0)

    @property
    def is_stopped_as_unhealthy(self) -> bool:
        """Whether the leader has told its node to stop it if it still fails its health check."""
        return self.health is not None and self.health.action == "stop"

    @property
    def view(self) -> TaskTemplate:
        """Typed view of the template."""
        return template_view(self.template)

    @property
    def endpoint_view(self) -> EndpointSpec:
        """Typed view of the endpoint spec."""
        return endpoint_view(self.endpoint)

    @property
    def name(self) -> str:
        """The container name: SERVICE.SLOT.ID, or SERVICE.NODEID.ID if there is no slot."""
        return f"{self.service_name}.{self.slot or self.node_id}.{self.id}"
