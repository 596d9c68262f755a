"""The commands of the WireGuard underlay. They are apart from its admission, which `swarm init` also uses."""

from __future__ import annotations

from swarmpy.features.wireguard.plan import admission
from swarmpy.model import commands as c
from swarmpy.model.errors import FailedPrecondition
from swarmpy.plan.admission.cluster import require_cluster
from swarmpy.plan.admission.declaration import ROUTINE, Admitted, Declaration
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


COMMANDS = (
    Declaration(c.UpdateUnderlay, _admit_update),
    Declaration(c.RotateTunnelKeys, _admit_rotation),
    Declaration(c.ReportTunnels, _admit_reports, audit=ROUTINE),
)
