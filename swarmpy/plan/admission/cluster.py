"""Admission of cluster commands: initialization, settings and address pools."""

from ipaddress import ip_network

from msgspec.structs import replace

from swarmpy.model.commands import AddPools, InitCluster, PauseRepairs, Result, UpdateCluster
from swarmpy.model.errors import FailedPrecondition, InvalidArgument, NotFound, OutOfSequence
from swarmpy.model.labels import DASHBOARD_LABEL
from swarmpy.model.lifecycle import NodeState, Role
from swarmpy.model.network import addressing
from swarmpy.model.objects import Cluster, Node, NodeStatus
from swarmpy.model.specs import compact_json, swarm_view
from swarmpy.plan import pause
from swarmpy.plan.admission import limits, network
from swarmpy.plan.allocator import pools, ports
from swarmpy.plan.cluster import ca_rotation, defaults
from swarmpy.plan.cluster import disk_settings as disks
from swarmpy.plan.declaration import Admitted, Declaration
from swarmpy.plan.problem_types import HOUR
from swarmpy.plan.releases import history
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState
lazy from swarmpy.plan.admission.http_routes import check_settings

MIN_CERTIFICATE_NS = 3600 * 1_000_000_000
"""Docker's minimum node certificate lifetime: one hour."""

MIN_HEARTBEAT_NS = 100_000_000
"""Minimum heartbeat period. Nodes send five heartbeats per period and become suspect after 2/5 of it."""

MAX_PAUSE_HOURS = 168


def require_cluster(state: ClusterState) -> Cluster:
    """Return the cluster object. Raises FailedPrecondition if the Raft log is still empty."""
    if state.cluster is None:
        raise FailedPrecondition("the cluster is still being initialised; try again")
    return state.cluster


def init(now: int, state: ClusterState, command: InitCluster) -> Admitted:
    """Create the cluster object, its first manager node and the ingress network."""
    if state.cluster is not None:
        raise FailedPrecondition("this cluster is already initialised")
    validate_spec(command.cluster.spec)
    disks.check_log_driver(state, command.cluster)
    _check_routes(state, command.cluster.spec)
    validate_pools(command.cluster.address_pools, command.cluster.subnet_size)
    spec = compact_json({"Role": "manager", "Availability": command.availability})
    node = Node(
        id=command.node_id,
        spec=spec,
        role=Role.MANAGER,
        role_requested_at=now,
        role_version=now,
        description=command.description,
        status=NodeStatus(state=NodeState.READY, address=command.address, since=now),
        manager_address=command.manager_address,
        certificate=command.certificate,
        data_address=command.data_address,
        listen_port=command.listen_port,
    )
    cause = "swarm init"
    ingress = network.initial_ingress(command.cluster, now, node)
    return [Put(item, cause) for item in (command.cluster, node, ingress)], Result(id=command.node_id)


def _check_routes(state: ClusterState, text: str) -> None:
    spec = swarm_view(text)
    has_settings = any(key.startswith(("io.swarmpy.route-", DASHBOARD_LABEL)) for key in spec.labels)
    if has_settings or ports.has_routes(state):
        check_settings(state, spec)


def validate_spec(text: str) -> None:
    """Raise InvalidArgument if a SwarmSpec is invalid or unsupported."""
    view = swarm_view(text)
    defaults.check_choices(text)
    if view.name not in ("", "default"):
        raise InvalidArgument('invalid swarm name: the name cannot be changed and must be "" or "default"')
    if view.certificate_ns < MIN_CERTIFICATE_NS:
        raise InvalidArgument("minimum certificate expiry time is: 1h0m0s")
    if view.dispatcher.heartbeat_period < 0:
        raise InvalidArgument("heartbeat time period cannot be a negative duration")
    if 0 < view.dispatcher.heartbeat_period < MIN_HEARTBEAT_NS:
        raise InvalidArgument(
            f"invalid heartbeat period {view.heartbeat_seconds:.9g} s: nodes would be marked down "
            "between heartbeats; use at least 100ms (the default is 5s)"
        )
    if (driver := view.task_defaults.log_driver) is not None:
        for problem in limits.log_problems(driver.name, driver.options):
            raise InvalidArgument(f"invalid TaskDefaults.LogDriver: {problem}")
    if view.ca_config.external_cas:
        raise InvalidArgument(
            "CAConfig.ExternalCAs is not supported: swarmpy uses its own CA; omit this field"
        )
    if view.ca_config.signing_cert or view.ca_config.signing_key:
        raise InvalidArgument(
            "CAConfig.SigningCACert and SigningCAKey are not supported here: create the cluster without "
            "them, then run 'swarmpy swarm ca --rotate --ca-cert FILE --ca-key FILE'"
        )


def update(_now: int, state: ClusterState, command: UpdateCluster) -> Admitted:
    """Admit POST /swarm/update: replace the spec, and rotate the tokens that have new values."""
    cluster = require_cluster(state)
    if command.version != cluster.version:
        raise OutOfSequence
    validate_spec(command.spec)
    history.check_limit(swarm_view(command.spec).labels)
    _check_routes(state, command.spec)
    updated = replace(
        defaults.with_spec(cluster, command.spec),
        worker_token=command.new_worker_token or cluster.worker_token,
        manager_token=command.new_manager_token or cluster.manager_token,
        longest_certificate_ns=max(cluster.longest_certificate_ns, cluster.view.certificate_ns),
    )
    disks.check_log_driver(state, updated)
    updated = _with_autolock(updated, command.new_unlock_key or cluster.unlock_key)
    if command.root_rotation is not None:
        ca_rotation.check_start(state)
        updated = replace(updated, root_rotation=command.root_rotation)
    return [Put(updated, "swarm update"), *_ended_sessions(state, cluster, updated)], Result(id=cluster.id)


def _ended_sessions(state: ClusterState, old: Cluster, new: Cluster) -> list[Put]:
    """Sign everyone out if the dashboard's address changes.

    Pages that are still open would send their session to the old host.
    """
    if old.view.labels.get(DASHBOARD_LABEL) == new.view.labels.get(DASHBOARD_LABEL):
        return []
    return [Put(replace(user, sessions=()), "dashboard changed") for user in state.users if user.sessions]


def _with_autolock(cluster: Cluster, unlock_key: str) -> Cluster:
    """Return the cluster with `unlock_key` if its spec enables autolock, and otherwise without a key."""
    if not cluster.view.encryption_config.auto_lock_managers:
        return replace(cluster, unlock_key="")
    if not unlock_key:
        raise InvalidArgument("autolock cannot be enabled without an unlock key")
    return replace(cluster, unlock_key=unlock_key)


def add_pools(_now: int, state: ClusterState, command: AddPools) -> Admitted:
    """Append address pools. Pools are never removed, because networks may have subnets in them."""
    cluster = require_cluster(state)
    if not command.pools:
        raise InvalidArgument("no address pool specified")
    all_pools = validate_pools((*cluster.address_pools, *command.pools), cluster.subnet_size)
    return [Put(replace(cluster, address_pools=all_pools), "address pools added")], Result(id=cluster.id)


def pause_repairs(now: int, state: ClusterState, command: PauseRepairs) -> Admitted:
    """Set the time at which the pause of repairs ends.

    A pause that ends now is cleared by `pause.expire`, like any other.
    """
    cluster = require_cluster(state)
    if not 0 <= command.duration <= MAX_PAUSE_HOURS * HOUR:
        raise InvalidArgument(
            f"invalid duration: repairs can be paused for at most {MAX_PAUSE_HOURS}h at a time, so that a "
            "forgotten pause ends; give a shorter one, and repeat the command to extend it"
        )
    if not command.duration and not pause.is_paused(state):
        return [], Result(id=cluster.id)
    paused = replace(cluster, repairs_paused_until=now + command.duration)
    return [Put(paused, "swarm update --pause-repairs")], Result(id=cluster.id)


def validate_pools(cidrs: tuple[str, ...], size: int) -> tuple[str, ...]:
    """Return the address pools in canonical form. Raises InvalidArgument if two overlap, or if one cannot
    hold a subnet of prefix length `size`.
    """
    if not 1 <= size <= 29:
        raise InvalidArgument(f"invalid subnet size {size}: the mask length must be from 1 to 29")
    validated: list[str] = []
    for text in cidrs:
        pool = _parse_pool(text, size)
        for other in validated:
            if addressing.overlaps(pool, other):
                raise InvalidArgument(f"address pool {pool} overlaps {other}: pools must be disjoint")
        validated.append(pool)
    return tuple(validated)


def _parse_pool(text: str, size: int) -> str:
    try:
        net = ip_network(text.strip(), strict=False)
    except ValueError:
        raise InvalidArgument(
            f"invalid address pool {text!r}: use CIDR notation, such as 10.20.0.0/16"
        ) from None
    if net.version != 4:
        raise InvalidArgument(
            f"invalid address pool {text}: pools must be IPv4; IPv6 subnets are generated per network "
            "or set with --subnet"
        )
    reserved_range = pools.reserved_overlap(str(net))
    if reserved_range:
        raise InvalidArgument(f"invalid address pool {text}: {reserved_range} cannot be assigned to tasks")
    if net.prefixlen > size:
        raise InvalidArgument(
            f"invalid address pool {text}: it is smaller than one subnet of mask length {size}"
        )
    return str(net)


def require_node(state: ClusterState, node_id: str) -> Node:
    """Return the node. Raises NotFound with Docker's message."""
    node = state.nodes.get(node_id)
    if node is None:
        raise NotFound(f"node {node_id} not found")
    return node


COMMANDS = (
    Declaration(InitCluster, init),
    Declaration(UpdateCluster, update),
    Declaration(AddPools, add_pools),
    Declaration(PauseRepairs, pause_repairs),
)
