"""Dispatch of commands to their admission functions.

A command is validated against the cluster state with all earlier commands of its batch applied. Admission
either raises an error or returns changes and a Result; it leaves orchestration to the planners.
"""

from __future__ import annotations

from collections.abc import Mapping

from swarmpy.model import commands as c
from swarmpy.model.errors import InvalidArgument
from swarmpy.plan import features
from swarmpy.plan.admission import (
    adoption,
    autoscale,
    canary,
    certificates,
    cluster,
    cron,
    files,
    grants,
    images,
    network,
    node,
    service,
    standalone,
    tasks,
    traffic,
    users,
)
from swarmpy.plan.admission import volumes as volume
from swarmpy.plan.admission.rebalance import rebalance
from swarmpy.plan.admission.restart import restart
from swarmpy.plan.cluster import ca_rotation
from swarmpy.state.changes import Change
from swarmpy.state.snapshot import ClusterState


def admit(
    now: int, state: ClusterState, command: c.AnyCommand, voters: Mapping[str, bool]
) -> tuple[list[Change], c.Result]:
    """Return the changes and result of `command` at cluster time `now` (ns). Raises ClusterError.

    `voters` maps each voting Raft member's node ID, including the leader's, to whether it is reachable.
    """
    feature_changes = features.require(state, features.used_by_command(command))
    changes, result = _admit(now, state, command, voters)
    certificates.check_routes(state, changes)
    return [*feature_changes, *changes], result


def _admit(
    now: int, state: ClusterState, command: c.AnyCommand, voters: Mapping[str, bool]
) -> tuple[list[Change], c.Result]:
    match command:
        case c.CreateFile() | c.UpdateFile() | c.ReviseFile() | c.RemoveFile():
            return _admit_file(now, state, command)
        case c.UpdateApi() | c.CreateUser() | c.UpdateUser() | c.RemoveUser():
            return users.admit(state, command)
        case c.RunJob():
            return cron.run(now, state, command)
        case c.ReportTasks():
            return tasks.report(now, state, command)
        case _ if isinstance(command, c.ServiceCommand):
            return _admit_service(now, state, command)
        case c.StartRelease() | c.AdvanceRelease():  # see plan/releases/admission.py
            raise InvalidArgument("a release cannot be a step of another release")
        case c.RebalanceServices():
            return rebalance(now, state, command)
        case c.CreateNetwork() | c.RemoveNetwork() | c.AttachContainer() | c.DetachContainer():
            return _admit_network(now, state, command)
        case _ if isinstance(command, c.VolumeCommand):
            return volume.admit(now, state, command)
        case _ if isinstance(command, c.ImageCommand):
            return images.admit(now, state, command)
        case _:
            return _admit_cluster(now, state, command, voters)


def _admit_service(now: int, state: ClusterState, command: c.ServiceCommand) -> tuple[list[Change], c.Result]:
    match command:
        case c.CreateService():
            return service.create(now, state, command)
        case c.UpdateService():
            return service.update(now, state, command)
        case c.AutoscaleService():
            return autoscale.admit(now, state, command)
        case c.RestartService():
            return restart(now, state, command)
        case c.ControlUpdate() | c.DecideCanary():
            return canary.admit(now, state, command)
        case c.JudgeUpdate():
            return traffic.admit(now, state, command)
        case c.RemoveService():
            return service.remove(now, state, command)


def _admit_cluster(
    now: int,
    state: ClusterState,
    command: c.ClusterCommand | c.NodeCommand | c.ReceiverCommand | c.SnapshotCommand,
    voters: Mapping[str, bool],
) -> tuple[list[Change], c.Result]:
    match command:
        case c.InitCluster():
            return cluster.init(now, state, command)
        case c.UpdateCluster():
            return cluster.update(now, state, command)
        case c.UpdateGrants():
            return grants.update(state, command)
        case c.AddPools():
            return cluster.add_pools(now, state, command)
        case c.UpdateUnderlay() | c.RotateTunnelKeys() | c.ReportTunnels():
            from swarmpy.plan.tunnels import admission as tunnels

            return tunnels.admit(now, state, cluster.require_cluster(state), command)
        case c.ConfirmRotation():
            return ca_rotation.confirm(now, state, command)
        case c.ConfigureSnapshots() | c.StartSnapshot() | c.RecordSnapshot() | c.IsolateSnapshots():
            from swarmpy.plan.admission import snapshots

            return snapshots.admit(state, command)
        case c.UpdateAcme() | c.CreateInternalCA() | c.RecordCertificate():
            return certificates.admit(state, command)
        case _ if isinstance(command, c.ReceiverCommand):
            from swarmpy.plan.notifications import admission

            return admission.admit(now, state, command)
        case _:
            return _admit_node(now, state, command, voters)


def _admit_file(
    now: int, state: ClusterState, command: c.CreateFile | c.UpdateFile | c.ReviseFile | c.RemoveFile
) -> tuple[list[Change], c.Result]:
    match command:
        case c.CreateFile():
            return files.create(now, state, command)
        case c.UpdateFile():
            return files.update(now, state, command)
        case c.ReviseFile():
            return files.revise(now, state, command)
        case c.RemoveFile():
            return files.remove(now, state, command)


def _admit_network(now: int, state: ClusterState, command: c.NetworkCommand) -> tuple[list[Change], c.Result]:
    match command:
        case c.CreateNetwork():
            return network.create(now, state, command)
        case c.RemoveNetwork():
            return network.remove(now, state, command)
        case c.AttachContainer():
            return standalone.attach(now, state, command)
        case c.DetachContainer():
            return standalone.detach(now, state, command)


def _admit_node(
    now: int, state: ClusterState, command: c.NodeCommand, voters: Mapping[str, bool]
) -> tuple[list[Change], c.Result]:
    match command:
        case c.ObserveNode():
            return node.observe(now, state, command)
        case c.UpdateNode():
            return node.update(now, state, command, voters)
        case c.RemoveNode():
            return node.remove(now, state, command)
        case c.JoinNode():
            return node.join(now, state, command)
        case c.RenewCertificate():
            return node.renew_certificate(now, state, command)
        case c.SetRole():
            return node.set_role(now, state, command)
        case c.AdoptTask():
            return adoption.adopt(now, state, command)
        case c.ObserveHostAlive():
            return node.record_host_alive(now, state, command)
        case c.LeaveCluster():
            return node.leave(now, state, command)
        case c.DaemonStopping():
            return node.record_daemon_exit(now, state, command)
