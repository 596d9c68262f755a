"""Cluster bootstrap: the CA, join tokens, first node identity and initial command."""

import json
from collections.abc import Iterable
from dataclasses import dataclass

from msgspec.structs import replace

from swarmpy.model.commands import InitCluster
from swarmpy.model.errors import InvalidArgument
from swarmpy.model.ids import random_id
from swarmpy.model.network.host_usage import HostUsage
from swarmpy.model.network.keys import KeyRing
from swarmpy.model.network.tables import PROBE_PORT, encrypted_port
from swarmpy.model.objects import Cluster, Node, NodeDescription
from swarmpy.model.specs import compact_json
from swarmpy.node import addresses
from swarmpy.node.feature import Feature
from swarmpy.node.record import MembershipRecord
from swarmpy.pki.ca import CertificateAuthority
from swarmpy.pki.identity import NodeIdentity, make_key_and_csr
from swarmpy.pki.tokens import make_token, make_unlock_key
from swarmpy.plan.admission.cluster import validate_pools, validate_spec
from swarmpy.plan.admission.node import AVAILABILITIES
from swarmpy.plan.allocator.pools import DEFAULT_POOL
from swarmpy.plan.cluster import defaults, disk_settings
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.plan.network import host_usage
from swarmpy.ports import Clock, Entropy, InitRequest, Sockets
from swarmpy.state.cluster_state import ClusterState


@dataclass(frozen=True, slots=True)
class NewCluster:
    """A new cluster's object, and the ID and identity of its first node."""

    node_id: str
    cluster: Cluster
    identity: NodeIdentity


def cluster(clock: Clock, entropy: Entropy, request: InitRequest) -> NewCluster:
    """Generate a new cluster's CA, tokens and first identity. Raises InvalidArgument for an invalid
    request.
    """
    _validate(request)
    size = request.subnet_size or 24
    now = clock.now()
    authority = CertificateAuthority.create(now)
    cluster_id = random_id(entropy.token)
    node_id = random_id(entropy.token)
    draft = Cluster(id=cluster_id, spec=request.spec)
    key, csr = make_key_and_csr()
    certificate = authority.issue(csr, node_id, "manager", cluster_id, now, draft.view.certificate_ns)
    cluster_object = Cluster(
        id=cluster_id,
        spec=request.spec,
        root_cert=authority.cert_pem.decode(),
        root_key=authority.key_pem.decode(),
        worker_token=make_token(authority.digest(), entropy.token),
        manager_token=make_token(authority.digest(), entropy.token),
        address_pools=validate_pools(request.address_pools or (DEFAULT_POOL,), size),
        explicit_pools=bool(request.address_pools),
        subnet_size=size,
        data_path_port=request.data_path_port or 4789,
        network_keys=KeyRing(seed=entropy.token(32).hex()),
        feature_level=FEATURE_LEVEL,
    )
    cluster_object = defaults.with_built_in_repository(now, defaults.adopt(cluster_object))
    if request.auto_lock:
        cluster_object = _with_autolock(cluster_object, entropy)
    return NewCluster(node_id, cluster_object, NodeIdentity(certificate, key, authority.cert_pem))


def _with_autolock(created: Cluster, entropy: Entropy) -> Cluster:
    spec = compact_json({**json.loads(created.spec), "EncryptionConfig": {"AutoLockManagers": True}})
    unlock_key = make_unlock_key(entropy.token)
    return replace(created, spec=spec, unlock_key=unlock_key)


def with_features(
    created: NewCluster,
    request: InitRequest,
    description: NodeDescription,
    data_address: str,
    features: Iterable[Feature],
) -> NewCluster:
    """Return the cluster with the settings that `request` has for features. Raises InvalidArgument."""
    first = Node(id=created.node_id, description=description, data_address=data_address)
    configured = created.cluster
    for feature in features:
        configured = feature.configure_cluster(configured, first, request)
    return NewCluster(created.node_id, configured, created.identity)


async def first_description(sockets: Sockets, hostname: str) -> NodeDescription:
    """Describe the first node, with the routes that the ingress network should avoid."""
    try:
        host = host_usage.summarize((), *await sockets.host_network())
    except OSError:  # the agent logs this when it tries again
        host = HostUsage()
    return NodeDescription(hostname=hostname, feature_level=FEATURE_LEVEL, host=host)


def init_command(
    created: NewCluster,
    request: InitRequest,
    record: MembershipRecord,
    address: str,
    data_address: str,
    description: NodeDescription,
) -> InitCluster:
    """Build the cluster's first command. The node sends its full description in its first session."""
    return InitCluster(
        cluster=created.cluster,
        node_id=created.node_id,
        address=address,
        manager_address=record.advertise,
        certificate=created.identity.cert_pem.decode(),
        description=description,
        availability=request.availability,
        data_address=data_address,
        listen_port=addresses.split(record.listen, addresses.DEFAULT_PORT)[1],
    )


def _validate(request: InitRequest) -> None:
    validate_spec(request.spec)
    disk_settings.check_log_driver(ClusterState(), Cluster(id="", spec=request.spec))
    if request.availability not in AVAILABILITIES:
        raise InvalidArgument(f"invalid Availability: {request.availability!r} is not active, pause or drain")
    if request.data_path_port and not 1024 <= request.data_path_port <= 49151:
        raise InvalidArgument("data path port must be between 1024 and 49151")
    if PROBE_PORT in {request.data_path_port, encrypted_port(request.data_path_port)}:
        raise InvalidArgument(
            f"data path port {request.data_path_port} conflicts with node probes on UDP port "
            f"{PROBE_PORT} (encrypted networks also use the data path port + 1): choose another port"
        )
    validate_pools(request.address_pools, request.subnet_size or 24)
