"""A stack's take-over of a running Compose project; see docs/design/take-over.md."""

from typing import Literal

from swarmpy.model.codec import StrictStruct
from swarmpy.model.objects.base import Object

TakeoverPhase = Literal[
    "preparing",
    "stopping",
    "saving",
    "trial",
    "done",
    "failed",
    "removed",
    "returning",
    "restarting",
    "returned",
]

TakeoverChore = Literal["unblock", "block", "resume", "expire"]
"""What is done to the old containers after a take-over has ended."""


class OldContainer(StrictStruct, frozen=True, kw_only=True):
    """A container of the project, with what it needs in order to run again."""

    id: str
    name: str
    service: str
    """The service's key in the Compose file."""
    stage: int = 0
    """It starts after the containers of lower stages, and stops before them."""
    is_running: bool = True
    restart: str = "no"
    max_restarts: int = 0
    endpoints: dict[str, str] = {}
    """By name of one of the project's networks, the Engine's settings (JSON) for connecting to it."""
    files: tuple[str, ...] = ()
    """Some of the files that it has written outside its mounts."""


class OldProject(StrictStruct, frozen=True, kw_only=True):
    """A Compose project as it was found. `directory` is its folder on the node."""

    name: str
    directory: str = ""
    containers: tuple[OldContainer, ...] = ()
    networks: dict[str, str] = {}
    """By name, the request (JSON) that creates each of its own networks."""


class AdoptedVolume(StrictStruct, frozen=True, kw_only=True):
    """A volume that the stack takes over as it is. For an anonymous volume, `service` is set."""

    name: str
    service: str = ""
    slot: int = 0
    path: str = ""
    """Where that service mounts it."""
    folder: str = ""
    """For a relative path of a followed stack, the project's folder to which the volume is bound."""


class Takeover(Object, frozen=True, kw_only=True, tag="takeover"):
    """`id` is the stack's name. Times are cluster time in ns."""

    release_id: str = ""
    node_id: str
    project: OldProject
    volumes: tuple[AdoptedVolume, ...] = ()
    data: tuple[str, ...] = ()
    """The volumes and folders to which both the project and the stack write."""
    images: dict[str, str] = {}
    """For each of the stack's images, by its name in the node's Engine, the ID of a service that is to run
    it.
    """
    phase: TakeoverPhase = "preparing"
    since: int = 0
    """When the phase began."""
    error: str = ""
    """What holds the phase up."""
    stopped_at: int = 0
    served_at: int = 0
    """`stopped_at` is when the site went down. `served_at` is when it was served again, by the stack or by
    the old containers.
    """
    snapshot: str = ""
    """The ID of the snapshot of the stopped project."""
    lacks: tuple[str, ...] = ()
    """Those of `data` that the snapshot does not have."""
    reason: str = ""
    """Why the data is not restored from `snapshot` automatically."""
    services: tuple[str, ...] = ()
    """In a return, the IDs of the services that were removed."""
    restores_data: bool = False
    replaced: str = ""
    """The ID of the snapshot that has the data which the return replaces."""
    down: tuple[str, ...] = ()
    """After a return, the project's services that ran before and do not now."""

    @property
    def has_ended(self) -> bool:
        """Whether the take-over, or its return, is over."""
        return self.phase in ("done", "failed", "removed", "returned")

    @property
    def can_be_handed_back(self) -> bool:
        """Whether the old containers are stopped, and nothing is about to start them."""
        return self.phase in ("trial", "done", "failed", "removed")

    @property
    def precedes_release(self) -> bool:
        """Whether the release's steps still wait."""
        return self.phase in ("preparing", "stopping", "saving")

    def awaits_image(self, node_id: str, name: str) -> bool:
        """Return whether the node is to get an image before it has a task that runs it."""
        return self.phase == "preparing" and node_id == self.node_id and name in self.images
