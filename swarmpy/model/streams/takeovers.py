"""The calls with which a manager inspects a node's Compose project, and stops or starts it."""

from typing import Annotated, Literal

import msgspec

from swarmpy.model.calls import Done, NodeCall
from swarmpy.model.objects import OldProject, TakeoverChore

MAX_CONTAINERS = 200
MAX_FOLDER_FILES = 300


Action = Literal["bind", "stop", "start", TakeoverChore]


class FoundMount(msgspec.Struct, frozen=True, kw_only=True):
    """A container's mount of a volume, by name, or of a path."""

    source: str
    target: str
    is_writable: bool = True
    subpath: str = ""
    folder: str = ""
    """The path to which the volume is bound, if any."""


class Details(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of an old container, with which the stack is compared. They may contain secrets, so they
    are never stored.
    """

    number: int = 1
    is_restarting: bool = False
    compose_files: tuple[str, ...] = ()
    """Relative to the project's folder."""
    env: dict[str, str] = {}
    image_env: dict[str, str] = {}
    mounts: tuple[FoundMount, ...] = ()
    ports: tuple[tuple[int, str], ...] = ()
    """Each published port, with its protocol."""
    image: str = ""
    digest: str = ""
    """The digest that the registry of `image` gave for what the container runs, if that is known."""
    has_current_image: bool = True
    """Whether `image` still names, on this node, what the container runs."""
    databases: tuple[str, ...] = ()
    """The SQLite databases that it has written outside its mounts."""


class Neighbour(msgspec.Struct, frozen=True, kw_only=True):
    """A container that is neither a task nor a service of the project, such as one from `docker
    compose run`.
    """

    name: str
    project: str = ""
    ports: tuple[int, ...] = ()
    networks: tuple[str, ...] = ()
    """Those that it shares with the project's containers."""


class Found(msgspec.Struct, frozen=True, kw_only=True):
    """A project on a node. `details` is by container ID."""

    project: OldProject
    details: Annotated[dict[str, Details], msgspec.Meta(max_length=MAX_CONTAINERS)] = {}
    neighbours: tuple[Neighbour, ...] = ()
    contents: dict[str, dict[str, str]] = {}
    """For each small writable source in the project's folder, its files' SHA-256 by relative path."""


class Query(msgspec.Struct, frozen=True):
    """Selects a project by name."""

    project: str


class Step(msgspec.Struct, frozen=True, kw_only=True):
    """Each action may be repeated. `bind` creates the volumes `folders`."""

    action: Action
    release_id: str
    project: OldProject
    folders: dict[str, str] = {}


INSPECT = NodeCall("takeover.inspect", Query, Found, timeout=120.0)
STEP = NodeCall("takeover.step", Step, Done, timeout=None)
"""Until the node replies, it sends `{}`."""
