"""The input and output of the stack planner."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Annotated, Any, Literal

import msgspec

from swarmpy.model import commands as c
from swarmpy.model import platforms
from swarmpy.model.bundles import Entry
from swarmpy.model.errors import ClusterError
from swarmpy.model.labels.dependencies import MAX_DEPENDENCIES
from swarmpy.model.limits import MAX_ALIASES, MAX_PORTS
from swarmpy.model.objects import RouteOptions, StackSettings, User
from swarmpy.model.specs.base import UInt32
from swarmpy.model.streams.bind_sources import Source

FileKind = Literal["secret", "config"]
File = tuple[FileKind, str, bytes]
"""The kind, spec and data of a secret or config."""


class Bind(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """What the client knows about the source of a bind mount."""

    project_path: str = ""
    """The path relative to the project's folder; empty if it is outside."""
    create: bool | None = None
    """`create_host_path`, if the file sets it."""
    short_form: bool = False
    """Whether the file has it as SOURCE:TARGET, for which Compose creates a missing source."""
    has_content: bool = False
    """Whether the client has a file there, or a directory that is not empty."""
    data: bytes = b""
    """The content of a file that may be sent to the nodes."""
    uid: UInt32 = msgspec.field(default=0, name="UID")
    gid: UInt32 = msgspec.field(default=0, name="GID")
    mode: UInt32 = 0o444
    entries: tuple[Entry, ...] = ()
    """The content of a folder, or of a file that is empty or too large for `data`."""
    problem: str = ""
    """Why the content cannot be sent."""
    repository_path: str = ""
    """For a relative source of a followed stack, its path from the repository's root."""
    is_ignored: bool = False
    """Whether `repository_path` is a folder in which git ignores every new file."""


class Alias(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """A further name of a service, on the network with this name."""

    name: str
    network: str


class PortRange(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """A range of published ports, of which any free one may be mapped to `target`."""

    target: int
    first: Annotated[int, msgspec.Meta(ge=0, le=65535)]
    last: Annotated[int, msgspec.Meta(ge=0, le=65535)]

    def __post_init__(self) -> None:
        if self.last - self.first >= MAX_PORTS:
            raise ValueError(f"a range has at most {MAX_PORTS} ports")


class OptionalKeys(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """The keys of a service in the file that are not part of its spec.

    They apply where they can; see optional.py.
    """

    start_after: Annotated[tuple[str, ...], msgspec.Meta(max_length=MAX_DEPENDENCIES)] = ()
    aliases: Annotated[tuple[Alias, ...], msgspec.Meta(max_length=MAX_ALIASES)] = ()
    platform: str = ""
    route_port: Annotated[int, msgspec.Meta(ge=0, le=65535)] = 0
    """The port of the routes that name none."""
    port_ranges: Annotated[tuple[PortRange, ...], msgspec.Meta(max_length=MAX_PORTS)] = ()
    read_as_compose: bool = False
    """Whether no value of the spec depends on how `docker stack deploy` reads a file."""
    volumes_from: tuple[str, ...] = ()
    """Services, each as NAME[:ro]."""
    inherited_mounts: tuple[str, ...] = ()
    """The targets of the spec's mounts that come from those services."""
    may_complete: bool = False
    """Whether the service has neither `restart` nor `deploy`, so that it may be meant to run once."""
    restart_in_place: bool = False
    """Whether the service has no `deploy.restart_policy`, which would ask for Swarm's new containers."""
    pull_policy: Literal["", "always", "missing", "if_not_present", "never"] = ""
    restart_with: Annotated[tuple[str, ...], msgspec.Meta(max_length=MAX_DEPENDENCIES)] = ()
    """The dependencies whose restart by a deployment also restarts this service."""

    def is_native(self, architecture: str) -> bool:
        """Return whether `platform` is that of a node with this architecture."""
        return platforms.architecture(architecture) == platforms.split(self.platform)[1]


@dataclass(frozen=True, slots=True)
class Remarks:
    """Notes and warnings for a service's step, about changes that were made to its spec before planning."""

    notes: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()

    def extended(self, *, notes: Iterable[str] = (), warnings: Iterable[str] = ()) -> Remarks:
        """Return these remarks, followed by others."""
        return Remarks((*self.notes, *notes), (*self.warnings, *warnings))


@dataclass(frozen=True, slots=True)
class Stack:
    """The specs of a stack's objects. Services refer to networks, secrets and configs by name."""

    name: str
    networks: tuple[str, ...] = ()
    files: tuple[File, ...] = ()
    services: tuple[tuple[str, str], ...] = ()
    """The spec and registry credentials of each service."""
    prune: bool = False
    prune_files: bool = False
    recreate: bool = False
    is_manual: bool = False
    """Whether it comes from `stack deploy`, and not from a commit, a rollback or a clone."""
    is_partial: bool = False
    """Whether these objects are only added to the deployed stack, whose services and their files do not
    change.
    """
    declared: frozenset[str] = frozenset()
    """`KIND/NAME` of further objects that the file has, such as external ones. They are not leftovers."""
    binds: Mapping[str, Bind] = field(default_factory=dict)
    """By source."""
    optional: Mapping[str, OptionalKeys] = field(default_factory=dict)
    """By service name."""
    has_stored_specs: bool = False
    """Whether the specs come from another stack, as in a clone, and so already have the labels for Compose
    files.
    """
    exact_files: bool = False
    """Whether services keep the revisions of secrets and configs that they name by ID, as in a rollback."""
    user: User | None = None
    """The user whose permissions apply; None for a local socket."""
    remarks: Mapping[str, Remarks] = field(default_factory=dict)
    """By service name."""
    replaced_sources: frozenset[str] = frozenset()
    """Bind sources that the stack no longer has, but that the survey must include."""
    locations: Mapping[str, str] = field(default_factory=dict)
    """Where a deployer's Compose files define the objects; see `Obstacles`."""
    skipped_jobs: frozenset[str] = frozenset()
    """The services that a rollback or a clone leaves as they are.

    They do not run, and no service waits for them.
    """
    kept_images: frozenset[str] = frozenset()
    """The services that keep their digest whatever their tag means now."""
    settings: StackSettings | None = None
    """The stack's settings after this release. The specs in `services` already include them."""
    label_protections: Mapping[str, RouteOptions] = field(default_factory=dict)
    """By route address, the options that routes get from labels for other proxies."""
    label_choice: str = ""
    """The choice about those labels that the deployment stores."""


@dataclass(frozen=True, slots=True)
class Survey:
    """What the nodes reported for a deployment."""

    sources: Mapping[str, Mapping[str, Source]] = field(default_factory=dict)
    """The bind sources by node ID and path. A source that could not be checked is left out."""
    problems: Mapping[str, str] = field(default_factory=dict)
    """By node ID, why sources are left out."""
    local_node: str = ""
    """The ID of the manager that the client is connected to."""
    homes: Mapping[str, str] = field(default_factory=dict)
    """By path, the ID of the node whose copy is known to be the stack's data."""


@dataclass(frozen=True, slots=True)
class Difference:
    """A changed field; None means absent."""

    path: str
    old: Any
    new: Any


@dataclass(frozen=True, slots=True)
class Step:
    """The action for one object: "create", "update", "remove", "keep", or "leave" for an object that the
    stack no longer has.

    The last two have no command, and neither has a step of the kind "directory".
    """

    kind: str
    name: str
    action: str
    id: str
    """The object's ID. For a directory, that of the node on which it is created."""
    command: c.AnyCommand | None = None
    differences: tuple[Difference, ...] = ()
    restarts: int = 0
    """Number of tasks that will be replaced."""
    warnings: tuple[str, ...] = ()
    stage: int = 0
    """A step must be stored before any of a later stage is submitted."""
    notes: tuple[str, ...] = ()
    """What the step does that the file does not say, and why."""
    remaining: tuple[str, ...] = ()
    """How the object differs from the file after the deployment, and what to do about it."""
    awaits_tasks: bool = False
    """Whether the removed service's tasks must have stopped before a later stage is submitted."""
    ignores_dependencies: bool = False
    """Whether the service's tasks start without waiting for its dependencies."""


class StackError(Exception):
    """An object in the stack failed admission."""

    def __init__(self, kind: str, name: str, error: ClusterError) -> None:
        super().__init__(f"{kind} {name}: {error.message}")
        self.kind = kind
        self.name = name
        self.error = error


def render_step(step: Step) -> dict[str, Any]:
    """Return a step as the API reports it."""
    return {
        "kind": step.kind,
        "name": step.name,
        "id": step.id,
        "action": step.action,
        "changes": msgspec.to_builtins(step.differences),
        "restarts": step.restarts,
        "warnings": list(dict.fromkeys(step.warnings + step.remaining)),
        "notes": step.notes,
        "differs": bool(step.remaining),
    }
