"""Prepares a restore: the new manager's identity and first state, and a check that no old manager runs.

Nothing here writes to the disk.
"""

import asyncio
from dataclasses import dataclass

from msgspec.structs import replace

from swarmpy.model.commands import JoinNode
from swarmpy.model.errors import FailedPrecondition, InvalidArgument, Unavailable
from swarmpy.model.ids import random_id
from swarmpy.model.lifecycle import Role
from swarmpy.model.objects import Cluster, Node
from swarmpy.node import addresses
from swarmpy.node.dependencies import NodeDependencies
from swarmpy.node.feature import rules_of
from swarmpy.node.record import MembershipRecord
from swarmpy.pki.authorization import RevocationList
from swarmpy.pki.ca import CertificateAuthority
from swarmpy.pki.errors import PkiError
from swarmpy.pki.identity import IdentityHolder, NodeIdentity, make_key_and_csr
from swarmpy.pki.tokens import Random, make_token, parse_token
from swarmpy.plan.admission.cluster import require_cluster
from swarmpy.plan.agent.tasks.container import CLUSTER_LABEL, NODE_LABEL
from swarmpy.plan.cluster.ca_rotation import authorities
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.plan.restore import restore
from swarmpy.ports import EngineError, RemoteError, RestoreRequest, TransportError
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState
lazy from swarmpy.migrations.state import readable_by_previous

PROBE_TIMEOUT = 3.0
"""Seconds within which a manager from the backup must respond to count as running."""
STILL_RUNNING = (
    "manager {name} of this cluster is still running at {address}, and restoring would create a second "
    "cluster with older state. If it has lost its quorum, run 'swarmpy init --force-new-cluster' there. To "
    "go back to the backup, stop the daemon on every old manager first, or use --force"
)


@dataclass(frozen=True, slots=True)
class RestoredCluster:
    """What the restored cluster's manager starts with."""

    record: MembershipRecord
    identity: NodeIdentity
    state: ClusterState


async def prepare(
    deps: NodeDependencies, request: RestoreRequest, hostname: str, own_id: str
) -> RestoredCluster:
    """Return the backup's state with this machine as its manager, and that manager's identity and record.

    `own_id` is this machine's node ID if it is a worker of that cluster, and it keeps that ID. Raises
    ClusterError.
    """
    listening = addresses.resolve_listen(request.listen_address, deps.interfaces)
    advertised = addresses.resolve_advertise(request.advertise_address, listening, deps.interfaces)
    cluster = require_cluster(request.state)
    node_id = own_id or await _former_node_id(deps, request.state, cluster) or random_id(deps.entropy.token)
    identity = issue_identity(cluster, node_id, deps.clock.now())
    address = addresses.join(*advertised)
    manager = JoinNode(
        id=node_id,
        role=Role.MANAGER,
        address=advertised[0],
        certificate=identity.cert_pem.decode(),
        hostname=hostname,
        availability=request.availability,
        data_address=addresses.resolve_data_path(request.data_path_address, deps.interfaces),
        listen_port=listening[1],
        feature_level=FEATURE_LEVEL,
    )
    renewed = with_new_tokens(cluster, deps.entropy.token)
    state = readable_by_previous(request.state)
    state = state.with_changes([Put(renewed)], state.version, state.at)
    state = restore(deps.clock.now(), state, manager, address, request.grace, rules_of(deps.features))
    if not request.force:
        await _require_managers_gone(deps, request.state, identity)
    record = MembershipRecord(
        node_id=node_id,
        cluster_id=cluster.id,
        listen=addresses.join(*listening),
        advertise=address,
        advertise_is_local=deps.has_address(advertised[0]),
        managers=((node_id, address),),
    )
    return RestoredCluster(record, identity, state)


def with_new_tokens(cluster: Cluster, random: Random) -> Cluster:
    """Return the cluster with new join tokens, including those that a CA rotation in progress has prepared.

    The backup's tokens must not work again, because they may have been rotated since the backup.
    """

    def renewed(token: str) -> str:
        return token and make_token(parse_token(token).digest, random)

    rotation = cluster.root_rotation
    if rotation is not None:
        rotation = replace(
            rotation,
            worker_token=renewed(rotation.worker_token),
            manager_token=renewed(rotation.manager_token),
        )
    return replace(
        cluster,
        worker_token=renewed(cluster.worker_token),
        manager_token=renewed(cluster.manager_token),
        root_rotation=rotation,
    )


async def _former_node_id(deps: NodeDependencies, state: ClusterState, cluster: Cluster) -> str:
    """Return the ID of the backup's node whose containers this machine's Engine has, or ""."""
    try:
        containers = await deps.engine.containers([f"{CLUSTER_LABEL}={cluster.id}"])
    except EngineError as error:
        raise Unavailable(f"this node needs a running Docker Engine: {error}") from None
    newest_first = sorted(containers, key=lambda item: -item.started_at)
    return next((key for item in newest_first if (key := item.labels.get(NODE_LABEL, "")) in state.nodes), "")


def issue_identity(cluster: Cluster, node_id: str, now: int) -> NodeIdentity:
    """Issue a manager's identity, as the leader would in the current phase of any CA rotation."""
    (key, csr), signer = make_key_and_csr(), authorities(cluster)
    try:
        authority = CertificateAuthority(signer.cert.encode(), signer.key.encode())
        certificate = authority.issue(csr, node_id, "manager", cluster.id, now, cluster.view.certificate_ns)
        identity = NodeIdentity(certificate, key, signer.bundle.encode())
        identity.check(now)
    except PkiError as error:
        raise InvalidArgument(
            f"the backup's CA cannot issue a valid certificate ({error}): check this machine's clock"
        ) from None
    return identity


async def _require_managers_gone(deps: NodeDependencies, state: ClusterState, identity: NodeIdentity) -> None:
    """Raise FailedPrecondition if a manager of the cluster responds at an address from the backup."""
    transport = deps.make_transport(IdentityHolder(identity), RevocationList())

    async def responds(node: Node) -> bool:
        try:
            await transport.call(node.manager_address, "cluster.managers", {}, timeout=PROBE_TIMEOUT)
        except TransportError, RemoteError:
            return False
        return True

    managers = [node for node in state.nodes if node.manager_address]
    try:
        results = await asyncio.gather(*map(responds, managers))
    finally:
        await transport.stop()
    for node, running in zip(managers, results, strict=True):
        if running:
            raise FailedPrecondition(STILL_RUNNING.format(name=node.hostname, address=node.manager_address))
