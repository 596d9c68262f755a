"""Feature gating for mixed-version clusters.

Each node reports a feature level. A command that needs a level is rejected until every manager has it,
because an older manager could not apply the Raft log. Its first use is recorded in the cluster object, and
from then on no older node can become a manager. Tasks are scheduled only on nodes with the level they need.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from msgspec.structs import replace

from swarmpy.model import project_mounts
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.images import pushed_id, pushed_variants
from swarmpy.model.labels import (
    ONE_OFF_LABEL,
    ROUTES_LABEL,
    autoscale,
    canary,
    checkpoints,
    completion,
    cron,
    dependencies,
    replication,
    volumes,
)
from swarmpy.model.labels.devices import NOTHING, request_of
from swarmpy.model.labels.snapshots import COMMAND_LABEL as SNAPSHOT_COMMAND_LABEL
from swarmpy.model.lifecycle import Role
from swarmpy.model.objects import Node, NodeDescription
from swarmpy.model.specs import ServiceSpec, TaskTemplate
from swarmpy.plan import constraints
from swarmpy.plan.api_socket import READ_ONLY, access_mode
from swarmpy.plan.template import uses_full_syntax
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState

VERSIONS = ("0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.8.0")
"""The first version of swarmpy with each level."""
FEATURE_LEVEL = len(VERSIONS) - 1
"""The level of this version."""
PREVIOUS_LEVEL = FEATURE_LEVEL - 1
"""The level of the previous release, which is the only one that this version works with."""


def gate_is_open(state: ClusterState) -> bool:
    """Return whether the upgrade to this version is complete, so that what is new in it may be used."""
    return state.cluster is not None and state.cluster.feature_level >= FEATURE_LEVEL


def require_gate(state: ClusterState, feature: str) -> None:
    """Raise FailedPrecondition unless the gate is open. `feature` is a plural noun for the message."""
    if gate_is_open(state):
        return
    older = sorted(node.hostname for node in state.nodes if node_level(node.description) < FEATURE_LEVEL)
    advice = f"upgrade {', '.join(older)}" if older else "try again in a moment"
    raise FailedPrecondition(f"{feature} need swarmpy {VERSIONS[FEATURE_LEVEL]} on every node: {advice}")


def is_too_old(state: ClusterState, description: NodeDescription) -> bool:
    """Return whether the cluster refuses the version that a node last reported."""
    oldest = FEATURE_LEVEL if gate_is_open(state) else PREVIOUS_LEVEL
    return bool(description.swarmpy_version) and node_level(description) < oldest


@dataclass(frozen=True, slots=True)
class FeatureGate:
    """A feature that older nodes would misinterpret. `name` is a plural noun for error messages."""

    name: str
    level: int


FILES = FeatureGate("secrets and configs", 1)
JOBS = FeatureGate("jobs", 1)
AUTOSCALE = FeatureGate("autoscaled services", 1)
DEPENDENCIES = FeatureGate("service dependencies", 1)
STREAMS = FeatureGate("streams to nodes", 1)
READ_ONLY_API = FeatureGate("read-only API sockets", 1)
NODE_NETWORKS = FeatureGate("swarm-scoped networks with drivers other than overlay", 1)
FULL_TEMPLATES = FeatureGate("templates that use more than fields, join, index and plain printf", 1)
IMAGES = FeatureGate("pushed images", 1)
PLATFORMS = FeatureGate("pushed images with a choice of platforms", 2)
CA_ROTATION = FeatureGate("root CA rotations", 1)
AUTOLOCK = FeatureGate("autolocked managers", 1)
VOLUMES = FeatureGate("volume affinity and cluster-wide volumes", 1)
SCHEDULES = FeatureGate("scheduled jobs", 1)
DEVICES = FeatureGate("devices and privileged tasks", 1)
RESTARTS = FeatureGate("service restarts", 1)
REBALANCE = FeatureGate("service rebalances", 1)
ADOPTION = FeatureGate("reports of running tasks after a restore", 2)
EXPORTS = FeatureGate("exports of pushed images from Engines", 2)
NODE_SETS = FeatureGate("constraints that list several node IDs", 2)
AUTO_AFFINITY = FeatureGate("volumes with the affinity auto", 2)
VOLUME_MOVES = FeatureGate("volume moves by the leader", 2)
VOLUME_RESTORES = FeatureGate("restores from snapshots", 2)
PULL_TASKS = FeatureGate("pulls before a stop-first update", 2)
VOLUME_SURVEYS = FeatureGate("volume surveys", 2)
NOTIFICATIONS = FeatureGate("notifications", 2)
ROUTES = FeatureGate("routes", 2)
CERTIFICATES = FeatureGate("certificates for routes", 2)
USERS = FeatureGate("users and the API listener", 2)
SNAPSHOTS = FeatureGate("snapshots", 2)
RELEASES = FeatureGate("stack releases", 2)
DISKS = FeatureGate("disk thresholds and log defaults", 2)
TUNNELS = FeatureGate("WireGuard tunnels", 2)
CANARIES = FeatureGate("canaries and paused updates", 2)
INGRESS_ISOLATION = FeatureGate("isolated ingress networks", 3)
ACME_ACCOUNTS = FeatureGate("--acme-agree and external account bindings", 3)
SHARED_VOLUMES = FeatureGate("shared volumes", 3)
IMAGE_COPIES = FeatureGate("copies of images between nodes", 3)
PROPAGATION = FeatureGate("reports of what the nodes have applied", 3)
RELEASE_RECORDS = FeatureGate("records of a deployment's variables and warnings", 3)
PREPARED_MOVES = FeatureGate("moves that prepare the replacement first", 3)
TRAFFIC_CHECKS = FeatureGate("updates that are judged by their requests", 3)
VOLUME_CHOICES = FeatureGate("records of the choice among diverged copies", 3)
ROUTE_OPTIONS = FeatureGate("the route options and settings that 0.4.0 added", 3)
VOLUME_LINEAGE = FeatureGate("records of a volume's earlier copies", 3)
ISOLATED_SNAPSHOTS = FeatureGate("snapshots with a repository for each volume", 3)
IMAGE_VOLUMES = FeatureGate("kept volumes that only an image declares", 3)
MISSING_VOLUMES = FeatureGate("records of volumes that have disappeared", 3)
VERIFY_WEEKS = FeatureGate("settings for the weekly verification", 3)
FOLLOWS = FeatureGate("stacks that follow a git repository", 3)
REPLICATION = FeatureGate("replicated volumes", 3)
PAGE_VERSIONS = FeatureGate("routes that give a page the assets of its version", 4)
EARLIER_FAILURES = FeatureGate("records of the services that were failing before a release", 4)
ADDRESSES = FeatureGate("floating addresses and DNS names", 4)
HISTORY = FeatureGate("kept logs, figures and events", 4)
CHECKPOINTS = FeatureGate("checkpoints of volumes", 4)
ONE_OFFS = FeatureGate("one-off commands", 4)
FORWARDED_HOSTS = FeatureGate("routes that pass on X-Forwarded-Host", 4)
REGISTRY_ERRORS = FeatureGate("records of a followed tag that cannot be looked up", 4)
OVERRIDES = FeatureGate("manual changes that outlast commits", 4)
FINISHED_SERVICES = FeatureGate("records of the services that ran to completion", 4)
PREVIEW_GRANTS = FeatureGate("grants for all previews", 4)
STORED_ENV = FeatureGate("stored env files and changes of single variables", 4)
PROJECT_MOUNTS = FeatureGate("volumes and folders for a project's relative paths", 4)
FILE_SYSTEM_REPORTS = FeatureGate("reports of the file system for replicated volumes", 4)
BUILD_INPUTS = FeatureGate("records of what an image was built from", 4)
STORED_ROUTES = FeatureGate("routes that are stored with a followed stack", 5)
ROUTE_GAPS = FeatureGate("counts of the listeners of tasks behind a route", 5)
ROUTE_CHECKS = FeatureGate("releases that are judged by their stack's routes", 5)
MEMORY_GUARD = FeatureGate("kills by the memory guard", 5)
COMPLETION = FeatureGate("services that complete without a restart policy", 5)
PLACEHOLDERS = FeatureGate("volumes that start with a project's placeholder files", 5)
EJECTION = FeatureGate("the settings and records of ejected tasks", 5)
HEALTH_GRACE = FeatureGate("unhealthy tasks that keep running", 6)
ANSWER_TIMES = FeatureGate("records of how long a release took to answer", 6)
REPAIR_PAUSES = FeatureGate("pauses of repairs", 6)
ROUTE_MOVES = FeatureGate("routes with after", 6)
SECRET_FILES = FeatureGate("stored files of secrets", 6)
ROUTE_LIMITS = FeatureGate("routes with max-requests or deny", 6)
OVERLOADS = FeatureGate("records of overloaded routes", 6)
STANDBY_IMAGES = FeatureGate("reports of the images that are kept for a failover", 6)
CLOSED_PORTS = FeatureGate("records of the stacks whose ports were left out", 6)

LABEL_FEATURES = {
    ROUTES_LABEL: ROUTES,
    autoscale.LABEL: AUTOSCALE,
    canary.LABEL: CANARIES,
    checkpoints.LABEL: CHECKPOINTS,
    completion.LABEL: COMPLETION,
    cron.LABEL: SCHEDULES,
    SNAPSHOT_COMMAND_LABEL: SNAPSHOTS,
    dependencies.LABEL: DEPENDENCIES,
    replication.LABEL: REPLICATION,
}
"""The feature that each service label turns on."""


def node_level(description: NodeDescription) -> int:
    """Return a node's level. A 0.1 manager drops the field but keeps the version, which implies level 1."""
    return description.feature_level or int(description.swarmpy_version not in ("", VERSIONS[0]))


def used_by_template(template: TaskTemplate) -> list[FeatureGate]:
    """Return the features that tasks with this template use."""
    container = template.container
    has_project_mounts = project_mounts.LABEL in container.labels
    used = (
        (FILES, container.files),
        (ONE_OFFS, ONE_OFF_LABEL in container.labels),
        (PROJECT_MOUNTS, has_project_mounts),
        (PLACEHOLDERS, has_project_mounts and project_mounts.from_labels(container.labels).placeholders),
        (DEVICES, request_of(container.labels) != NOTHING),
        (IMAGES, pushed_id(container)),
        (PLATFORMS, pushed_variants(container)),
        (READ_ONLY_API, access_mode(container) == READ_ONLY),
        (FULL_TEMPLATES, uses_full_syntax(container)),
    )
    return [feature for feature, uses in used if uses]


def used_by_affinity(labels: Mapping[str, str]) -> list[FeatureGate]:
    """Return the features that the volume affinity of a service or a cluster spec uses."""
    used = {volumes.AUTO: [AUTO_AFFINITY], volumes.SHARED: [SHARED_VOLUMES]}
    return used.get(labels.get(volumes.LABEL, ""), [])


def used_by_routes(spec: ServiceSpec) -> list[FeatureGate]:
    """Return the features that a service's routes use, beyond ROUTES."""
    if not spec.routes:
        return []
    from swarmpy.model.labels.older_routes import LIMITS, new_options, option_names

    names = new_options(spec.labels[ROUTES_LABEL])
    used = [FeatureGate(f"routes with {name}", ROUTE_OPTIONS.level) for name in names]
    if "eject" in option_names(spec.labels[ROUTES_LABEL]):
        used.append(FeatureGate("routes with eject", EJECTION.level))
    if option_names(spec.labels[ROUTES_LABEL]).intersection(LIMITS):
        used.append(ROUTE_LIMITS)
    if any(route.after for route in spec.routes):
        used.append(ROUTE_MOVES)
    return used


def is_in_use(state: ClusterState, feature: FeatureGate) -> bool:
    """Return whether the cluster has used the feature's level, so that a planner may rely on it."""
    return state.cluster is not None and state.cluster.feature_level >= feature.level


def is_available(state: ClusterState, feature: FeatureGate) -> bool:
    """Return whether every manager has the feature. Unlike `require`, this records no use."""
    return is_in_use(state, feature) or all(
        node_level(node.description) >= feature.level for node in state.nodes if _is_manager(node)
    )


def used_by_service(spec: ServiceSpec) -> list[FeatureGate]:
    """Return the features that a service with this spec uses."""
    labelled = [feature for label, feature in LABEL_FEATURES.items() if label in spec.labels]
    parsed = constraints.parse_all(spec.task_template.placement.constraints) or ()
    if any(one.is_node_set for one in parsed):
        labelled.append(NODE_SETS)
    labelled += used_by_affinity(spec.labels)
    labelled += used_by_routes(spec)
    return [*([JOBS] if spec.is_job else []), *labelled, *used_by_template(spec.task_template)]


def require(state: ClusterState, features: list[FeatureGate]) -> list[Change]:
    """Check that all managers have the features, and record their first use. Raises FailedPrecondition."""
    if not features or state.cluster is None:
        return []
    needed = max(features, key=lambda item: item.level)
    if state.cluster.feature_level >= needed.level:
        return []
    outdated = [
        node for node in state.nodes if _is_manager(node) and node_level(node.description) < needed.level
    ]
    if outdated:
        raise FailedPrecondition(
            f"{needed.name} need swarmpy {VERSIONS[needed.level]} or later on every manager: upgrade or "
            f"demote {', '.join(sorted(node.hostname for node in outdated))}"
        )
    return [Put(replace(state.cluster, feature_level=needed.level), f"{needed.name} are in use")]


def check_manager(state: ClusterState, node: Node) -> None:
    """Reject a new manager that could not read the Raft log. Raises FailedPrecondition."""
    level = state.cluster.feature_level if state.cluster else 0
    if node_level(node.description) < level:
        raise FailedPrecondition(
            f"node {node.hostname} cannot be a manager: the cluster uses features of swarmpy "
            f"{VERSIONS[min(level, FEATURE_LEVEL)]}; upgrade the node first"
        )


def stall_reason(cluster_level: int, description: NodeDescription) -> str:
    """Return why a manager does not apply the Raft log, or "". Version 0.1 does not report this itself."""
    if description.stalled or not description.swarmpy_version or node_level(description) >= cluster_level:
        return description.stalled
    return (
        f"swarmpy {description.swarmpy_version} cannot read the Raft log of this cluster: "
        f"upgrade this manager to {VERSIONS[min(cluster_level, FEATURE_LEVEL)]} or later"
    )


def _is_manager(node: Node) -> bool:
    return node.role is Role.MANAGER or node.view.role == "manager" or bool(node.manager_address)
