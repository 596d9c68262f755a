"""The task planner's input types and actions."""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property

import msgspec

from swarmpy.model.labels.devices import NOTHING, Request
from swarmpy.model.labels.lifecycle_hooks import Hook
from swarmpy.model.messages import AssignedTask, Payload
from swarmpy.model.objects import DeviceAccess, Reuse, TaskStatus
from swarmpy.model.streams.volumes import MarkParams
from swarmpy.plan.agent.network.endpoints import Connection, LocalNetwork
from swarmpy.plan.agent.tasks import hostnames, readiness
from swarmpy.plan.agent.tasks.answers import AwaitAnswer, Observation
from swarmpy.plan.agent.tasks.container import TASK_LABEL, task_of
from swarmpy.plan.agent.tasks.listeners import AwaitListeners, Listeners
from swarmpy.plan.agent.tasks.mounts import Mounts
from swarmpy.plan.template import NodeContext
from swarmpy.plan.volumes.mounts import NamedVolume

ImageVolumes = tuple[tuple[str, str], ...]
"""The path and name of volumes that only a task's image declares."""


class Followed(msgspec.Struct, frozen=True):
    """The named volumes that follow a task's built image, as (path, name), and whose files those are."""

    volumes: tuple[tuple[str, str], ...] = ()
    owner: str = ""
    rivals: frozenset[str] | None = frozenset()
    """The IDs of the service's ended tasks that had another image on this node. None while one still runs."""


NOT_FOLLOWED = Followed()


class Inspected(msgspec.Struct, frozen=True):
    """The image volumes to which no task had written. `is_final`: the container had exited by then."""

    empty: ImageVolumes
    is_final: bool
    kept_files: tuple[str, ...] = ()
    followed: Followed = NOT_FOLLOWED


class LocalTask(msgspec.Struct, frozen=True, kw_only=True):
    """The agent's record of a task. `status` is the furthest state that it is known to have reached."""

    assigned: AssignedTask
    status: TaskStatus
    prepared: bool = False
    """Whether the image has been pulled or found since this process started."""
    image: str = ""
    """The name that the image had in the Engine when it was prepared.

    A copy from another node has its own name.
    """
    engine_error: str = ""
    """The Engine's error for a failed action. It terminates the task."""
    stop_reason: str = ""
    """Why the agent is stopping a container that should run: it is unhealthy, lost a link or is forbidden."""
    unstartable_id: str = ""
    """ID of a container that cannot be started and must be recreated; see `reconcile.after_error`."""
    repairs: int = 0
    """How often the task was prepared again because something had disappeared from the Engine."""
    unassigned: bool = False
    """Whether the task is no longer assigned. Its container is removed, and then this record."""
    inspected: Inspected | None = None
    blockers: frozenset[str] = frozenset()
    """The IDs of the containers that kept one of its volumes from being created again."""
    hostname_sources: tuple[str, ...] = ()
    """The volumes and folders in which the task's hostname has been stored since this process started."""
    hooks_passed: int = 0
    hook_error: str = ""
    """The error of the first `post_start` hook that has not passed, or ""."""
    hook_execs: dict[str, str] = {}
    """The IDs of the exec instances of the hooks that may have started, by container and hook."""

    @property
    def id(self) -> str:
        """The task ID."""
        return self.assigned.id


class Container(msgspec.Struct, frozen=True, dict=True):
    """The planner's view of a container. See `ports.ObservedContainer` for the field values."""

    id: str
    state: str
    labels: Mapping[str, str] = msgspec.field(default_factory=dict)
    pid: int = 0
    exit_code: int = 0
    error: str = ""
    oom_killed: bool = False
    health: str = ""
    health_log: str = ""
    health_grace: int = 0
    ports: tuple[tuple[str, int, int], ...] = ()
    networks: tuple[str, ...] = ()
    """Names of the connected networks."""
    network_ready: bool = True
    """Whether its network namespace is programmed. Until then, it gets no traffic."""
    sockets: readiness.SocketState = readiness.NOT_POLLED
    started_at: int = 0
    """Start time in nanoseconds since the epoch."""
    maybe_starting: bool = False
    """Whether another process may just have requested its start."""
    link_error: str = ""
    """Why it must be stopped after permanently losing a network link, or ""."""
    image_volumes: tuple[str, ...] = ()
    anonymous_volumes: tuple[tuple[str, str], ...] = ()
    covered_volumes: tuple[str, ...] = ()
    image_id: str = ""
    hostname: str = ""
    listeners: Listeners | None = None
    """The container's listeners, or None unless they are being counted."""
    exposed_ports: tuple[int, ...] = ()
    written_volumes: tuple[str, ...] = ()
    unlimited_logs: bool = False
    answers: Mapping[str, Observation] = msgspec.field(default_factory=dict)
    """What it has answered to readiness probes, by route."""
    has_listened: bool = False
    """Whether the container has listened on a port. This is watched only if its task may complete."""
    is_own_exit: bool = False
    """Whether its process is known not to have been stopped by a signal, the Engine or a shutdown."""
    idle_for: float = 0.0
    """Seconds for which it has used no CPU or disk. Measured only while it may be migrating its data."""
    name: str = ""
    finished_at: int = 0
    dependencies_idle_for: float = 0.0
    """Like `idle_for`, for the services that its task depends on, as last reported by the leader."""
    ignored_health: str = ""
    """What `health` would be if its image's check counted."""

    @cached_property
    def task_id(self) -> str:
        """The ID of the container's task, or "" if the label is missing."""
        return task_of(self.name, self.labels)

    @property
    def first_task_id(self) -> str:
        """The ID of the task for which it was created. The paths of its secrets and sockets have that ID."""
        return self.labels.get(TASK_LABEL, "")

    @property
    def is_inherited(self) -> bool:
        """Whether its task has taken it over from an earlier one."""
        return self.task_id != self.first_task_id

    @property
    def alive(self) -> bool:
        """Whether the container has a live process."""
        return self.state in ("running", "paused", "restarting")


class WorkerState(msgspec.Struct, frozen=True):
    """The planner's input.

    - `complete`: a full assignment has arrived since the daemon started, so a container with no known task is
      an orphan.
    - `in_flight`: IDs of the tasks and orphaned containers that have an action in progress.
    - `interruptible`: those whose action may be cancelled because it can hang indefinitely (a pull, or a
      create whose volume server is down).
    """

    node: NodeContext
    cluster_id: str
    tasks: Mapping[str, LocalTask]
    containers: tuple[Container, ...]
    complete: bool = False
    in_flight: frozenset[str] = frozenset()
    interruptible: frozenset[str] = frozenset()
    networks: Mapping[str, LocalNetwork] = msgspec.field(default_factory=dict)
    """The cluster networks on this node, by ID."""
    booted_at: int = 0
    """The host's boot time in nanoseconds since the epoch."""
    payloads: Mapping[str, Payload] = msgspec.field(default_factory=dict)
    """The secrets and configs that the leader has sent, by ID."""
    devices: DeviceAccess | None = None
    """The devices and privileges that this node allows."""
    shutting_down: bool = False
    """Whether the host is shutting down, so that no container may start."""
    daemon_paths: tuple[str, ...] = ()
    """The paths of this node's API socket."""
    served_volumes: frozenset[str] = frozenset()
    """The replicated volumes whose primary copy is mounted on this node."""
    settled: Mapping[str, str] = msgspec.field(default_factory=dict)
    """By the ID of their container, the tasks that are known to need no action."""


# ---- actions; `key` is the task ID, or the container ID if no task is known


@dataclass(frozen=True, slots=True)
class Report:
    """Report a new status. `stop_reason` is why the task is being stopped; `warning` goes to the log."""

    key: str
    status: TaskStatus
    stop_reason: str = ""
    warning: str = ""


@dataclass(frozen=True, slots=True)
class Pull:
    """Ensure that the image is present."""

    key: str
    image: str
    auth: str = ""
    copy_key: str = ""
    """The key by which to request a copy of the image from other nodes, if the registry refuses the pull."""


@dataclass(frozen=True, slots=True)
class Create:
    """Create the container."""

    key: str
    name: str
    config: Mapping[str, object]
    connections: tuple[Connection, ...] = ()
    """The first connection is part of `config`; the others are made before the start."""
    mounts: Mounts | None = None
    devices: Request = NOTHING
    """Not part of `config`: the executor adds it after checking the host's device files."""
    rotate_logs: bool = False
    expected_volumes: tuple[str, ...] = ()
    """The volumes that must exist already."""
    hostname: hostnames.Lookup | None = None
    definitions: tuple[NamedVolume, ...] = ()
    """The volumes to remove first if they exist with another device or other options."""
    scratch_folders: tuple[str, ...] = ()
    """The bind sources to create if they are missing."""


@dataclass(frozen=True, slots=True)
class TakeOver:
    """Give an earlier task's exited container the connections of this task, and then its name."""

    key: str
    container_id: str
    name: str
    connections: tuple[Connection, ...] = ()
    hostname: hostnames.Lookup | None = None
    """Where to look up the hostname that is stored with the task's data.

    Its default is the container's current hostname.
    """
    scratch_folders: tuple[str, ...] = ()
    hooks_passed: int = 0
    """The `post_start` hooks that have run in the container. As under Compose, a restart repeats none."""
    devices: Request = NOTHING
    bridge: Mapping[str, str] | None = None
    """The driver options on the Engine's default bridge, if the container belongs there."""


@dataclass(frozen=True, slots=True)
class KeptFolders:
    """New volumes that get the files which an earlier task's container has at their paths."""

    container_id: str
    volumes: ImageVolumes


@dataclass(frozen=True, slots=True)
class Start:
    """Start the container. Its `mounts` are set up again, because a reboot empties the tmpfs."""

    key: str
    container_id: str
    mounts: Mounts | None = None
    marks: tuple[MarkParams, ...] = ()
    """The marks to store beside the container's volumes before it starts."""
    kept: ImageVolumes = ()
    followed: Followed = NOT_FOLLOWED
    """The `kept` and `followed` volumes get the image's files before the container starts."""
    reuse: Reuse | None = None
    first_task_id: str = ""
    """`reuse` and `first_task_id` are set for a container that was taken over."""
    folders: KeptFolders | None = None


@dataclass(frozen=True, slots=True)
class Stop:
    """Stop the container, with a grace period of `grace` seconds after its `pre_stop` hooks."""

    key: str
    container_id: str
    grace: float
    hooks: tuple[Hook, ...] = ()
    hook_timeout: float = 0.0


@dataclass(frozen=True, slots=True)
class RunHook:
    """Run a `post_start` hook, unless it is running. `number` counts from 1."""

    key: str
    container_id: str
    number: int
    hook: Hook


@dataclass(frozen=True, slots=True)
class Remove:
    """Remove the container and its anonymous volumes."""

    key: str
    container_id: str
    kept: tuple[MarkParams, ...] = ()
    """Marks for the anonymous volumes that stay."""
    discarded: tuple[str, ...] = ()
    """The names of the volumes to remove with the container, if others are to stay."""


@dataclass(frozen=True, slots=True)
class InspectVolumes:
    """Find out which of `volumes` are empty.

    First record the image's files in the volumes that the Engine has `created` for this container. `is_final`
    means that the container has exited. While it has not, the `followed` volumes get the image's files again,
    because another task may have replaced them.
    """

    key: str
    image_id: str
    volumes: ImageVolumes
    created: ImageVolumes
    is_final: bool
    followed: Followed = NOT_FOLLOWED


@dataclass(frozen=True, slots=True)
class StoreHostname:
    """Store the hostname of a container that has started with the data in `sources`."""

    key: str
    sources: tuple[str, ...]
    record: hostnames.Record


@dataclass(frozen=True, slots=True)
class Cancel:
    """Cancel the in-flight pull or stalled create of a task that is no longer wanted."""

    key: str


@dataclass(frozen=True, slots=True)
class Forget:
    """Drop the record of a task that has no container left."""

    key: str


EngineAction = Pull | Create | TakeOver | Start | Stop | Remove | InspectVolumes | StoreHostname
Wait = readiness.AwaitPorts | readiness.AwaitCheck | AwaitAnswer | AwaitListeners | RunHook
Action = Report | EngineAction | Wait | Cancel | Forget
