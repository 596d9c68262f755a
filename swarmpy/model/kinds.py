"""The registry of object kinds.

The state tables and their indexes, snapshots, name lookup, events and the list and inspect endpoints all read
these declarations. docs/design/adding-a-kind.md lists the steps for a new one. The cluster object is a
singleton and has no table.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from swarmpy.model.labels import TEMPORARY_LABEL, dependencies, namespaces
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.network import fixed
from swarmpy.model.objects import (
    Action,
    Address,
    BindSource,
    Build,
    Certificate,
    Checkpoint,
    Choices,
    Clone,
    ComposeReading,
    Config,
    Follow,
    Image,
    Network,
    Node,
    Object,
    Receiver,
    Release,
    ReleaseSpec,
    ReplicatedVolume,
    RouteHealth,
    Secret,
    Service,
    Snapshot,
    SnapshotPlacement,
    StackGrants,
    StackSettings,
    StandaloneContainer,
    Takeover,
    Task,
    User,
    Volume,
)
from swarmpy.model.specs import TaskTemplate, service_view
from swarmpy.model.status_text import is_memory_kill

Reference = tuple[str, str]
"""The kind and ID of an object that another one uses."""
NAME_INDEX = "name"
"""The index of kinds whose names are unique, by lower-case name."""


@dataclass(frozen=True, slots=True, eq=False)
class Kind[T: Object]:
    """One kind of object in the cluster state."""

    name: str
    """The tag of its class, which is stored in the Raft log."""
    type: type[T]
    name_of: Callable[[T], str]
    """The name by which users refer to an object."""
    indexes: Mapping[str, Callable[[T], tuple[str, ...]]] = field(default_factory=dict)
    """By index name, a function that returns an object's keys. These run while the Raft log is applied, so
    they must not parse specs or raise.
    """
    references: Callable[[T], Iterable[Reference]] = lambda _: ()
    """The objects that cannot be removed while this one exists."""
    redacted: tuple[str, ...] = ()
    """Fields that no API reply may contain."""
    events: tuple[str, ...] = ()
    """The actions that GET /events reports."""
    revision: Callable[[T], int] = lambda _: 1
    """Of several objects with one name, only the highest revision is listed and found by name."""
    removed: Callable[[T], bool] = lambda _: False
    """Whether the user has removed the object, and it is kept only until its last tasks have stopped."""
    plural: str = ""
    """The name of its table in the cluster state, if that differs from the stored name."""

    @property
    def table(self) -> str:
        """The name of its table in the cluster state."""
        return self.plural or self.stored_table

    @property
    def stored_table(self) -> str:
        """The name of its table in snapshots."""
        return self.name + ("es" if self.name.endswith("s") else "s")


def template_references(template: TaskTemplate) -> Iterator[Reference]:
    """Yield the networks, secrets and configs that tasks of this template use."""
    yield from (
        ("network", network.target)
        for network in template.networks
        if network.target not in ("bridge", "host", "none")
    )
    yield from ((file.kind, file.id) for file in template.container.files)


def _service_references(item: Service) -> Iterator[Reference]:
    yield from template_references(item.view.task_template)
    if item.held or item.canary:
        yield from template_references(item.requested.view.task_template)


def _by_name(item: Service | Network | Secret | Config | User | Receiver | Address) -> tuple[str, ...]:
    return (item.name.lower(),)


def _by_network(item: Task | StandaloneContainer) -> tuple[str, ...]:
    return tuple([network.network_id for network in item.networks]) if item.networks else ()


def _by_node(item: Task | StandaloneContainer | Volume) -> tuple[str, ...]:
    return (item.node_id,) if item.node_id else ()


def _by_health(item: Task) -> tuple[str, ...]:
    if item.health is None or max(item.desired, item.status.state) > TaskState.RUNNING:
        return ()
    return ("",) if item.status.unhealthy or item.health.action else ()


def _by_requirement(item: Service) -> tuple[str, ...]:
    if dependencies.LABEL not in item.spec and dependencies.ORDER_LABEL not in item.spec:
        return ()
    return dependencies.required(item.view.labels)


def _by_fixed_address(item: Service) -> tuple[str, ...]:
    texts = filter(fixed.may_occur_in, (item.spec, item.requested.spec, item.previous_spec))
    attachments = (one for text in texts for one in service_view(text).task_template.networks)
    return tuple(sorted({one.target for one in attachments if fixed.addresses(one.driver_opts)}))


def _by_namespace_owner(item: Service) -> tuple[str, ...]:
    if namespaces.LABEL not in item.spec:
        return ()
    owner = namespaces.shared_by(item.view.task_template.container.labels).owner
    return (owner.lower(),) if owner else ()


def _by_canary_state(item: Service) -> tuple[str, ...]:
    if not item.canary:
        return ()
    return ("",) if item.canary.active else (item.canary.state,)


_ALL_EVENTS = ("create", "update", "remove")

NODE: Kind[Node] = Kind("node", Node, lambda item: item.hostname, events=_ALL_EVENTS)
SERVICE: Kind[Service] = Kind(
    "service",
    Service,
    lambda item: item.name,
    indexes={
        NAME_INDEX: _by_name,
        "network": lambda item: tuple(vip.network_id for vip in item.vips),
        "fixed": _by_fixed_address,
        "held": lambda item: ("",) if item.held else (),
        "halted": lambda item: ("",) if item.halted_by else (),
        "requires": _by_requirement,
        "joins": _by_namespace_owner,
        "temporary": lambda item: ("",) if TEMPORARY_LABEL in item.spec and item.view.is_temporary else (),
        "canary": _by_canary_state,
        "judged": lambda item: ("",) if (item.update or item.traffic_check) and item.view.routes else (),
        "scheduled": lambda item: () if item.runs is None else ("",),
    },
    references=_service_references,
    redacted=("auth", "previous_auth", "held", "canary"),
    events=_ALL_EVENTS,
)
TASK: Kind[Task] = Kind(
    "task",
    Task,
    lambda item: item.name,
    indexes={
        "service": lambda item: (item.service_id,),
        "node": _by_node,
        "network": _by_network,
        "one-off": lambda item: ("",) if item.one_off else (),
        "out-of-memory": lambda item: ("",) if is_memory_kill(item.status.err) else (),
        "reboot-wait": lambda item: ("",) if item.reboot_wait else (),
        "unhealthy": _by_health,
        "unplaced": lambda item: ("",) if item.status.state < TaskState.ASSIGNED else (),
    },
    redacted=("auth",),
)
NETWORK: Kind[Network] = Kind(
    "network",
    Network,
    lambda item: item.name,
    indexes={NAME_INDEX: _by_name},
    events=("create", "remove"),  # only its address cursors are ever updated
    removed=lambda item: item.view.removed,
)
STANDALONE: Kind[StandaloneContainer] = Kind(
    "guest",
    StandaloneContainer,
    lambda item: item.name,
    indexes={"node": _by_node, "network": _by_network},
    plural="standalone_containers",
)
SECRET: Kind[Secret] = Kind(
    "secret",
    Secret,
    lambda item: item.name,
    indexes={NAME_INDEX: _by_name},
    redacted=("data",),
    events=_ALL_EVENTS,
    revision=lambda item: item.revision,
)
CONFIG: Kind[Config] = Kind(
    "config",
    Config,
    lambda item: item.name,
    indexes={NAME_INDEX: _by_name},
    events=_ALL_EVENTS,
    revision=lambda item: item.revision,
)
VOLUME: Kind[Volume] = Kind(
    "volume",
    Volume,
    lambda item: item.name,
    indexes={
        "copies": lambda item: (item.name,),  # a name is unique only within a node
        "node": _by_node,
        "user": lambda item: tuple(user.name for user in (*item.users, *item.left_by)),
        "held": lambda item: ("",) if item.hold else (),
        "moving": lambda item: ("",) if item.move else (),
        "restoring": lambda item: ("",) if item.restore else (),
    },
    redacted=("options",),  # those of a CIFS share include its password
)
BIND_SOURCE: Kind[BindSource] = Kind(
    "bind-source",
    BindSource,
    lambda item: item.path,
    indexes={"copies": lambda item: (item.path,)},
    plural="bind_sources",
)
IMAGE: Kind[Image] = Kind("image", Image, lambda item: item.name)
CERTIFICATE: Kind[Certificate] = Kind(
    "certificate",
    Certificate,
    lambda item: item.host,
    indexes={"host": lambda item: (item.host,)},
    redacted=("key", "order_key"),
)
RECEIVER: Kind[Receiver] = Kind(
    "receiver", Receiver, lambda item: item.name, indexes={NAME_INDEX: _by_name}, redacted=("url",)
)
USER: Kind[User] = Kind(
    "user",
    User,
    lambda item: item.name,
    indexes={
        NAME_INDEX: _by_name,
        "credential": lambda item: tuple(one.digest for one in item.credentials),
        "session": lambda item: tuple(one.digest for one in item.sessions),
    },
    redacted=("credentials", "sessions"),
)
GRANTS: Kind[StackGrants] = Kind("grant", StackGrants, lambda item: item.id)
STACK_SETTINGS: Kind[StackSettings] = Kind(
    "stack-setting",
    StackSettings,
    lambda item: item.id,
    redacted=("routes", "protections", "declared"),
    plural="stack_settings",
)
RELEASE: Kind[Release] = Kind(
    "release",
    Release,
    lambda item: f"{item.stack}/{item.number}",
    indexes={
        "stack": lambda item: (item.stack,),
        "running": lambda item: ("",) if item.state == "running" else (),
        "judged": lambda item: ("",) if item.awaits_verdict else (),
    },
    redacted=("steps", "settings", "earlier_values"),
)
RELEASE_SPEC: Kind[ReleaseSpec] = Kind(
    "release-spec",
    ReleaseSpec,
    lambda item: item.name,
    indexes={"file": lambda item: item.files, "object": lambda item: (f"{item.kind}/{item.name}",)},
    redacted=("auth",),
    plural="release_specs",
)
COMPOSE_READING: Kind[ComposeReading] = Kind(
    "compose-reading", ComposeReading, lambda item: item.id, plural="compose_readings"
)
CLONE: Kind[Clone] = Kind("clone", Clone, lambda item: item.id, redacted=("basic_auth",))
TAKEOVER: Kind[Takeover] = Kind("takeover", Takeover, lambda item: item.id)
CHOICES: Kind[Choices] = Kind("choice", Choices, lambda item: item.id)
SNAPSHOT: Kind[Snapshot] = Kind("snapshot", Snapshot, lambda item: item.id)
PLACEMENT: Kind[SnapshotPlacement] = Kind(
    "snapshot-placement", SnapshotPlacement, lambda item: item.id, plural="snapshot_placements"
)
ACTION: Kind[Action] = Kind("action", Action, lambda item: item.id)
FOLLOW: Kind[Follow] = Kind(
    "follow", Follow, lambda item: item.id, redacted=("repository", "settings", "undeployed")
)
BUILD: Kind[Build] = Kind(
    "build",
    Build,
    lambda item: f"{item.stack}/{item.run or item.number}",
    indexes={"stack": lambda item: (item.stack,)},
)
REPLICATED_VOLUME: Kind[ReplicatedVolume] = Kind(
    "replicated-volume",
    ReplicatedVolume,
    lambda item: item.name,
    indexes={"live": lambda item: (item.name,) if item.is_live else ()},
    redacted=("secret", "grant"),
    plural="replicated_volumes",
)
ADDRESS: Kind[Address] = Kind("address", Address, lambda item: item.name, indexes={NAME_INDEX: _by_name})
CHECKPOINT: Kind[Checkpoint] = Kind(
    "checkpoint",
    Checkpoint,
    lambda item: item.service,
    indexes={
        "service": lambda item: () if item.phase == "discarding" else (item.service,),
        "unexposed": lambda item: ("",) if item.phase == "trial" and not item.reason else (),
    },
)
ROUTE_HEALTH: Kind[RouteHealth] = Kind(
    "route-health", RouteHealth, lambda item: item.id, plural="route_health"
)

REGISTRY: dict[str, Kind[Any]] = {
    kind.name: kind
    for kind in (
        *(NODE, SERVICE, TASK, NETWORK, STANDALONE, SECRET, CONFIG, VOLUME, IMAGE),
        *(CERTIFICATE, RELEASE, RELEASE_SPEC),
        ACTION,
        USER,
        GRANTS,
        SNAPSHOT,
        RECEIVER,
        FOLLOW,
        BUILD,
        REPLICATED_VOLUME,
        CHECKPOINT,
        BIND_SOURCE,
        ADDRESS,
        ROUTE_HEALTH,
        PLACEMENT,
        COMPOSE_READING,
        STACK_SETTINGS,
        CLONE,
        CHOICES,
        TAKEOVER,
    )
}
"""By name, in the order in which snapshots store them."""
