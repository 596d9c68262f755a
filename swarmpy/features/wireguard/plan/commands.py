"""The commands of the WireGuard underlay, and what it adds to those of the core."""

from swarmpy.features.wireguard.plan import admission
from swarmpy.model import commands as c
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.network.tunnels import WireGuard
from swarmpy.model.objects import Node
from swarmpy.plan.admission.cluster import require_cluster
from swarmpy.plan.declaration import ROUTINE, Admitted, Declaration
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState


def _admit_update(now: int, state: ClusterState, command: c.UpdateUnderlay) -> Admitted:
    cluster = require_cluster(state)
    return admission.update(now, state, cluster, command.spec), c.Result(id=cluster.id)


def _admit_rotation(_now: int, state: ClusterState, _command: c.RotateTunnelKeys) -> Admitted:
    cluster = require_cluster(state)
    if cluster.wireguard is None:
        raise FailedPrecondition(admission.NOT_IN_USE)
    return admission.retire_keys(state), c.Result(id=cluster.id)


def _admit_reports(now: int, state: ClusterState, command: c.ReportTunnels) -> Admitted:
    cluster = require_cluster(state)
    return admission.follow_reports(now, state, command.reports), c.Result(id=cluster.id)


def amend(_now: int, state: ClusterState, command: c.AnyCommand, admitted: Admitted) -> Admitted:
    """Give a new node its tunnel address, and replace all keys together with the root CA."""
    cluster = command.cluster if isinstance(command, c.InitCluster) else state.cluster
    if cluster is None or (settings := cluster.wireguard) is None:
        return admitted
    changes, result = admitted
    match command:
        case c.InitCluster() | c.JoinNode():
            return [_with_tunnel(state, settings, result.id, change) for change in changes], result
        case c.UpdateCluster() if command.root_rotation is not None:
            return [*changes, *admission.retire_keys(state)], result
    return admitted


def _with_tunnel(state: ClusterState, settings: WireGuard, node_id: str, change: Change) -> Change:
    if isinstance(change, Put) and isinstance(change.item, Node) and change.item.id == node_id:
        return Put(admission.with_tunnel(state, settings, change.item), change.cause)
    return change


COMMANDS = (
    Declaration(c.UpdateUnderlay, _admit_update),
    Declaration(c.RotateTunnelKeys, _admit_rotation),
    Declaration(c.ReportTunnels, _admit_reports, audit=ROUTINE),
)
