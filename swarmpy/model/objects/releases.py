"""The releases of stacks."""

from typing import Literal

from swarmpy.model.codec import StrictStruct
from swarmpy.model.objects.base import Object
from swarmpy.model.objects.git import StoredValue
from swarmpy.model.objects.stack_settings import StackSettings
from swarmpy.model.objects.takeovers import Takeover
from swarmpy.model.objects.volumes import ImageVolume, VolumeRestore

STANDALONE = "service:"
"""The prefix of `Release.stack` for the restores of a service that is in no stack. The service's name follows
it.
"""


class ReleaseSpec(Object, frozen=True, kw_only=True, tag="release-spec"):
    """The spec of a service or network as releases keep it. `id` is its hash, so releases share it."""

    stack: str
    kind: Literal["service", "network"]
    name: str
    data: bytes
    """The spec, compressed; see plan/releases/specs.py."""
    auth: str = ""
    image: str = ""
    pushed_image: str = ""
    """The ID of the `Image`, if the image was pushed to the cluster."""
    files: tuple[str, ...] = ()
    """The IDs of its secrets and configs."""
    container: str = ""
    """A hash of the container's settings."""


ReleaseState = Literal["running", "succeeded", "failed", "superseded"]


class Override(StrictStruct, frozen=True, kw_only=True):
    """A setting in an earlier format, which only migrations/stack_settings.py reads."""

    service: str
    kind: Literal["maintenance", "stopped", "suspended", "max-requests", "deny"]
    route: str = ""
    """The address of the route whose option `kind` is changed."""
    replicas: int = 0
    """The count that a stopped service has in its file."""
    value: str = ""
    """The route's `max-requests`, or one network that its `deny` has gained."""
    declared: int = 0
    """The `max-requests` that the route has in its file."""


class PassedProbe(StrictStruct, frozen=True, kw_only=True):
    """The answer to a route's probe before a release. `route` is the route's address, and `health` is its
    `health` option.
    """

    route: str
    health: str = ""
    status: int


class RouteBaseline(StrictStruct, frozen=True, kw_only=True):
    """A routed service's probes and requests before a release."""

    service: str
    probes: tuple[PassedProbe, ...] = ()
    requests: int = 0
    failures: int = 0
    waiting: int = 0


RouteCheckState = Literal["judging", "passed", "failed", "cancelled"]


class RouteCheck(StrictStruct, frozen=True, kw_only=True):
    """The comparison of a stack's routes before and after a release; see features/stacks/plan/route_check."""

    baselines: tuple[RouteBaseline, ...]
    """Empty until the leader has taken them, if the release began with an ordinary request."""
    state: RouteCheckState = "judging"
    reason: str = ""
    """Why the release is suspected or has failed or, once it has passed, how a site still fails."""
    tasks: tuple[str, ...] = ()
    """After a failure, the IDs of the tasks whose logs may explain it."""
    answered_after: int | None = None
    """Once it has passed, the longest time (ns) for which a route's probes failed while its new tasks ran."""


class ReleaseData(StrictStruct, frozen=True, kw_only=True):
    """The volumes that a rollback restores before its steps; see features/data_rollback/plan/phases.py."""

    volumes: tuple[VolumeRestore, ...]
    phase: Literal["reading", "stopping", "replacing", "undoing", "done", "failed"] = "reading"
    kept: tuple[VolumeRestore, ...] = ()
    """From the phase `replacing` on, the restores that would put the replaced data back. Their `id` is that
    of the snapshot of that data.
    """
    skips_snapshot: bool = False
    creates: bool = False
    """Whether the volumes are new, as a clone's are. No snapshot keeps them, and an undo removes them."""
    image_volumes: dict[str, ImageVolume] = {}
    """By name, the restored volumes that only an image declares, and that the stack does not keep yet."""
    error: str = ""
    snapshot: str = ""
    """The ID of the snapshot that it returns to, if that is known."""
    values: tuple[StoredValue, ...] = ()
    """The stored variables in that snapshot, where they differ from those in the history of releases."""


class Release(Object, frozen=True, kw_only=True, tag="release"):
    """A numbered change to a stack. `source` is deploy, rollback, api (any other request), or existing (the
    stack as it was before its first recorded change).
    """

    stack: str
    number: int = 0
    source: str = ""
    author: str = ""
    user_id: str = ""
    """The user whose permissions apply to its steps; "" if it came from a local socket."""
    process: str = ""
    """The node and process that sent the requests of an api release."""
    message: str = ""
    commit: str = ""
    dirty: bool = False
    atomic: bool = False
    restores: int = 0
    """The number of the release that a rollback returns to."""
    specs: tuple[str, ...] = ()
    """The `ReleaseSpec` IDs of the whole stack. Empty while steps remain, and if the stack is too large."""
    changed: tuple[str, ...] = ()
    """The names of the services that it created, updated or removed."""
    steps: bytes = b""
    """The steps that remain, compressed; see features/stacks/plan/releases/steps.py."""
    applied: int = 0
    """The number of steps that are done."""
    applied_at: int = 0
    """When the last of them was done (cluster time, ns)."""
    state: ReleaseState = "running"
    reason: str = ""
    failed: tuple[str, ...] = ()
    """The names of the services that made it fail."""
    ended_at: int = 0
    variables: tuple[str, ...] | None = None
    """The names of the variables that a deployment took from its client's environment, if they are known."""
    warnings: tuple[str, ...] = ()
    """The keys of a deployment's warnings; see model/warning_keys.py."""
    optional_keys: tuple[str, ...] = ()
    """Unused. It is declared so that stored state decodes."""
    already_failing: tuple[tuple[str, int], ...] = ()
    """The services that were failing when it began, each with its number of healthy slots."""
    overrides: tuple[Override, ...] = ()
    settings: StackSettings | None = None
    """The stack's settings that `specs` include. In a new release, they are the settings to be stored."""
    finished: tuple[str, ...] | None = None
    """The services, other than jobs, that had run to completion when the next release began, if known."""
    held: dict[str, str] = {}
    """The services that waited for their dependencies when the next release began, each with the ID of the
    `ReleaseSpec` that it ran meanwhile, or "" if it had never started.
    """
    route_check: RouteCheck | None = None
    started_nothing: bool = False
    """Whether it is known to have failed before any of its tasks could start."""
    data: ReleaseData | None = None
    project_folders: tuple[str, ...] = ()
    """Unused. It is declared so that stored state decodes."""
    project: str = ""
    """The folder of a deployment's first Compose file, if its client has said so."""
    site_failure: str = ""
    """How a site still failed when the release succeeded. A rollback then does not choose this release."""
    earlier_values: tuple[StoredValue, ...] = ()
    """The stored variables that it changed, as they were; see features/stacks/plan/releases/variables.py."""
    snapshot: str | None = None
    """The ID of the snapshot that undoes the release: one taken before it, or one of the data that it has
    replaced. It is "" if there is none, and None if that was not recorded.
    """
    lacks_data: bool = False
    """Whether `snapshot` could not restore all of the stack's data."""
    was_undone: bool = False
    """Whether a checkpoint has restored all data that the release could have changed."""
    takeover: Takeover | None = None
    """The take-over with which it begins. Its steps wait for as long as this is set."""

    @property
    def is_standalone(self) -> bool:
        """Whether it only carries the restore of a service that is in no stack."""
        return self.stack.startswith(STANDALONE)

    @property
    def returns_one_service(self) -> bool:
        """Whether it is a `service restore`."""
        return self.data is not None and self.source == "api"

    @property
    def awaits_data(self) -> bool:
        """Whether its steps wait until its volumes are restored."""
        return self.state == "running" and self.data is not None and self.data.phase != "done"

    @property
    def has_replaced_data(self) -> bool:
        """Whether all its volumes were restored."""
        return self.data is not None and self.data.phase == "done"

    @property
    def awaits_verdict(self) -> bool:
        """Whether its stack's routes are being judged. Until that has ended, it does not succeed."""
        return self.route_check is not None and self.route_check.state == "judging"

    @property
    def awaits_baselines(self) -> bool:
        """Whether the release's updates wait until the leader has measured how the stack's routes answer
        before them.
        """
        return self.route_check is not None and self.awaits_verdict and not self.route_check.baselines

    @property
    def route_failure(self) -> str:
        """How it has made its stack's routes fail, or ""."""
        check = self.route_check
        return check.reason if check is not None and check.state == "failed" else ""


class ComposeReading(Object, frozen=True, kw_only=True, tag="compose-reading"):
    """Marks a stack whose variables are read as Compose reads them. `id` is its name.

    It outlasts `stack rm`, like the volumes, whose data may depend on a value.
    """

    is_complete: bool = False
    """Whether everything else is read as Compose does too, so that nothing keeps the reading of `docker stack
    deploy`.
    """
