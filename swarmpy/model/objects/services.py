"""Services, with the progress of their updates, canaries, runs and scaling."""

from typing import Literal

import msgspec

from swarmpy.model.codec import StrictStruct
from swarmpy.model.labels.autoscale import LABEL as AUTOSCALE_LABEL
from swarmpy.model.objects.base import Object
from swarmpy.model.objects.networks import Vip
from swarmpy.model.objects.tasks import Task
from swarmpy.model.specs import Port, ServiceSpec, service_view


class UpdateStatus(StrictStruct, frozen=True, kw_only=True):
    """The progress of a service update.

    `state` is updating, paused, completed, rollback_started, rollback_paused or rollback_completed.
    """

    state: str
    started_at: int
    completed_at: int = 0
    message: str = ""
    by_user: bool = False
    """Whether `service pause` paused it, and not a failure."""


class AutoscaleDecision(StrictStruct, frozen=True, kw_only=True):
    """A change of the replica count by the autoscaler. `at` is cluster time in ns."""

    at: int
    old: int
    new: int
    reason: str = ""


class AutoscaleStatus(StrictStruct, frozen=True, kw_only=True):
    """What the autoscaler last did about a service.

    `state` is active, paused or limited, or "" before the first evaluation. `reason` explains the last two.
    """

    state: str = ""
    reason: str = ""
    since: int = 0
    decisions: tuple[AutoscaleDecision, ...] = ()
    """The latest decisions, oldest first."""
    base_version: int = 0
    """The service's version after which only the autoscaler has changed its spec, or 0 for the current
    version. A client's update that is based on it is still in sequence.
    """

    @property
    def scaled_at(self) -> int:
        """When the autoscaler last changed the count, or 0."""
        return self.decisions[-1].at if self.decisions else 0


class JobRun(StrictStruct, frozen=True, kw_only=True):
    """One run of a scheduled job. Times are wall-clock time in ns, or 0; a manual run has no `scheduled_at`.

    `state` is queued, running, succeeded, failed, replaced or skipped.
    """

    number: int
    state: str
    iteration: int = 0
    """The `spec_version` of its tasks, or 0 if it has not started."""
    scheduled_at: int = 0
    started_at: int = 0
    ended_at: int = 0
    reason: str = ""


class JobRuns(StrictStruct, frozen=True, kw_only=True):
    """The runs of a scheduled job. Times are wall-clock time in ns, or 0 for none."""

    due: int = 0
    """The first scheduled time that has not been handled."""
    history: tuple[JobRun, ...] = ()
    """The retained runs, oldest first."""
    last_success: int = 0
    clock_offset: int = 0
    """The leader's wall clock minus cluster time, in ns; see plan/cron/clock.py."""
    default_timezone: str = ""
    """The time zone for a schedule that names none, taken from the job's TZ variable. It is "" if a label
    makes UTC the default.
    """


class RebalanceMove(StrictStruct, frozen=True, kw_only=True):
    """The planned move of a task from one node to another. `order` is its place among all moves of the
    request. `done` is set when the rebalance ends.
    """

    order: int
    slot: int
    task: str
    source: str
    target: str
    done: bool = False


class RebalanceStatus(StrictStruct, frozen=True, kw_only=True):
    """A service's running or last rebalance, planned for its `spec_version` and `replicas` at the time.

    `state` is running, completed, failed or cancelled. `message` explains the last two.
    """

    spec_version: int
    replicas: int
    moves: tuple[RebalanceMove, ...]
    state: str = ""
    message: str = ""
    started_at: int = 0
    completed_at: int = 0


class DependencyHold(StrictStruct, frozen=True, kw_only=True):
    """A first start or an update that waits for the service's dependencies. `since` is cluster time in ns."""

    since: int
    spec: str = ""
    """The spec of a held update; "" for a first start."""
    spec_version: int = 0
    auth: str = ""
    skip_canary: bool = False


class VersionFigures(StrictStruct, frozen=True, kw_only=True):
    """What the proxies counted for one version of a service. `errors` are 5xx answers and failed requests."""

    requests: int = 0
    errors: int = 0
    latency_ms: float = 0.0
    """The p95; 0 if unknown."""


CanaryAction = Literal["start", "step", "pause", "resume", "promote", "abort", "replace"]


class CanaryDecision(StrictStruct, frozen=True, kw_only=True):
    """Something that happened to a canary, at cluster time `at` (ns) and with `percent` of the traffic."""

    at: int
    action: CanaryAction
    percent: int = 0
    reason: str = ""


class Canary(StrictStruct, frozen=True, kw_only=True):
    """A service's running or last canary: an update that runs as extra tasks beside the stable ones."""

    spec_version: int
    """The spec version of the canary's tasks, and of the service once the canary is promoted."""
    steps: str
    """The value of the label that it follows."""
    state: Literal["running", "paused", "promoted", "aborted", "replaced"] = "running"
    spec: str = ""
    """The candidate spec; "" once the canary has ended."""
    auth: str = ""
    step: int = 0
    """The index of the current step."""
    step_started_at: int = 0
    """When the step's tasks all ran and its share took effect (cluster time, ns); 0 until then."""
    percent: int = 0
    """The share of the traffic that its tasks get now."""
    started_at: int = 0
    ended_at: int = 0
    reason: str = ""
    """What the step is waiting for, or why the canary ended."""
    advanced_because: str = ""
    """Why the previous step ended."""
    stable: VersionFigures = VersionFigures()
    candidate: VersionFigures = VersionFigures()
    """The figures of the current step, as last recorded."""
    decisions: tuple[CanaryDecision, ...] = ()
    """The latest decisions, oldest first."""
    base_version: int = 0
    """The service's version after which only this canary's progress has changed, or 0 for the current
    version. A client's update that is based on it is still in sequence.
    """

    @property
    def active(self) -> bool:
        """Whether the canary has not ended yet."""
        return bool(self.spec)

    def includes(self, task: Task) -> bool:
        """Return whether the task is on the candidate's side of the traffic split."""
        return self.active and task.is_canary and task.spec_version == self.spec_version


class TrafficCheck(StrictStruct, frozen=True, kw_only=True):
    """The comparison of an update's requests with the previous version's; see plan/traffic/updates.py."""

    spec_version: int
    started_at: int
    """When the update started."""
    state: Literal["judging", "passed", "worsened"] = "judging"
    """The update does not complete while the state is `judging`. `worsened` means that its requests got worse
    when the update could no longer be failed.
    """
    since: int = 0
    """When this was recorded (cluster time, ns)."""
    requests: int = 0
    failures: int = 0
    waiting: int = 0
    """The previous version's figures."""
    reason: str = ""
    """Why the update is suspected, or how it has worsened."""
    release: int = 0
    """The number of the stack's release that made the update."""
    base_version: int = 0
    """The service's version after which only this check has changed. It applies only if the check is the
    service's last change.
    """


class AllocatedPort(Port, frozen=True, forbid_unknown_fields=True):
    """A port as allocated to a service. Unlike a port in a spec, it rejects unknown fields."""


SharingReason = Literal["label", "replicas", "writer", "mount"]
"""Why a volume counts as shared. `label`: the service has the affinity `shared`. `replicas`: it has or had
several replicas. `writer`: another service writes to a routed service's volume. `mount`: another service
mounts the volume in any other way.
"""


class SharedVolume(StrictStruct, frozen=True, gc=False):
    """A volume that keeps all tasks that mount it on one node."""

    name: str
    reason: SharingReason


class InitialPasswords(StrictStruct, frozen=True, kw_only=True):
    """The passwords that a database's data was created with, or last confirmed to have."""

    sources: tuple[str, ...]
    """The volumes and bind sources with that data."""
    digests: dict[str, str]
    """By variable, a hash of its value."""


class Service(Object, frozen=True, kw_only=True, tag="service"):
    """A service.

    `spec_version` is the version at which the task template last changed; tasks with an older one are dirty.
    `auth` is the X-Registry-Auth value and is never returned.
    """

    name: str
    spec: str
    spec_version: int = 0
    auth: str = ""
    previous_spec: str = ""
    previous_spec_version: int = 0
    previous_auth: str = ""
    update: UpdateStatus | None = None
    vips: tuple[Vip, ...] = ()
    """Virtual IPs, in the order of the service's networks."""
    ports: tuple[AllocatedPort, ...] = ()
    """Published ports, with values that the spec left unset allocated."""
    last_execution: int = 0
    """When a job's current iteration began (cluster time, ns). Its number is `spec_version`."""
    autoscale: AutoscaleStatus | None = None
    runs: JobRuns | None = None
    """Set for a scheduled job, which has live tasks only during a run."""
    rebalance: RebalanceStatus | None = None
    restart_version: int = 0
    """The `spec_version` that the last `service restart` made. If it fails, it is never rolled back."""
    held: DependencyHold | None = None
    rolled_back_at: int = 0
    """When it was rolled back while held services waited for it (cluster time, ns); 0 after an update."""
    canary: Canary | None = None
    shared_volumes: tuple[SharedVolume, ...] = ()
    """Sorted by name; see plan/volume_lifecycle/inference.py."""
    traffic_check: TrafficCheck | None = None
    halted_by: str = ""
    """The ID of the release that keeps the service's tasks stopped while it replaces the stack's data; see
    plan/volume_lifecycle/halts.py.
    """
    hides_dotfiles: bool = False
    """Set until the gate opens, because a leader of the previous release serves dotfiles without it."""
    initial_passwords: InitialPasswords | None = None
    """Set when a database's password variable changes, until a user confirms that."""
    has_listened: bool = False
    """Whether a task that was allowed to complete has listened on a port, which makes the service a server;
    see plan/orchestrator/completion.py.
    """
    has_passed_image_check: bool = False
    """Whether a task has ever passed a health check that only its image declares."""

    @property
    def view(self) -> ServiceSpec:
        """Typed view of the spec."""
        return service_view(self.spec)

    @property
    def shared_names(self) -> frozenset[str]:
        """The shared volumes that two of the service's own tasks may use at once. With a single replica, only
        those that are shared by the affinity label count.
        """
        spec = self.view
        has_several = spec.is_job or spec.replicas > 1 or AUTOSCALE_LABEL in spec.labels
        reasons = ("label", "replicas") if has_several else ("label",)
        return frozenset(item.name for item in self.shared_volumes if item.reason in reasons)

    @property
    def jointly_written(self) -> frozenset[str]:
        """The shared volumes whose files are known to tolerate a second writer."""
        return frozenset(item.name for item in self.shared_volumes if item.reason != "mount")

    @property
    def update_order(self) -> str:
        """The effective order of updates and drains. The spec alone does not tell."""
        return self.view.order_of(self.view.update_config, self.shared_names)

    @property
    def rollback_order(self) -> str:
        """The effective order of rollbacks."""
        return self.view.order_of(self.view.rollback_config, self.shared_names)

    @property
    def active_canary(self) -> Canary | None:
        """The canary, unless it has ended."""
        return self.canary if self.canary is not None and self.canary.active else None

    @property
    def awaits_verdict(self) -> bool:
        """Whether its update in progress may not complete until its requests have been judged."""
        check = self.traffic_check
        update = self.update
        if check is None or update is None or (check.state, update.state) != ("judging", "updating"):
            return False
        return (check.spec_version, check.started_at) == (self.spec_version, update.started_at)

    @property
    def unjudged_version(self) -> int:
        """The service's version before the latest verdicts, which change nothing that clients send."""
        check = self.traffic_check
        is_last = check is not None and (check.since, check.spec_version) == (
            self.updated_at,
            self.spec_version,
        )
        return check.base_version if check and is_last else self.version

    @property
    def is_between_runs(self) -> bool:
        """Whether the service is a scheduled job with no run in progress, so that it must get no task."""
        return self.runs is not None and not any(run.state == "running" for run in self.runs.history)

    @property
    def awaits_start(self) -> bool:
        """Whether its first start is held, so that it must have no tasks."""
        return self.held is not None and not self.held.spec

    @property
    def requested(self) -> Service:
        """The service as clients see it: with a held update or a canary's candidate as its spec, and the
        released spec before it. A service never has both.
        """
        latest: DependencyHold | Canary
        if self.held is not None and self.held.spec:
            latest = self.held
            since = self.held.since
            message = "update waiting for dependencies"
        elif self.canary is not None and self.canary.active:
            latest = self.canary
            since = self.canary.started_at
            message = f"canary {self.canary.state} with {self.canary.percent}% of the traffic"
        else:
            return self
        return msgspec.structs.replace(
            self,
            spec=latest.spec,
            spec_version=latest.spec_version,
            auth=latest.auth,
            previous_spec=self.spec,
            previous_spec_version=self.spec_version,
            previous_auth=self.auth,
            update=UpdateStatus(state="updating", started_at=since, message=message),
        )
