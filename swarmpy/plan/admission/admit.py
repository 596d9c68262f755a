"""One door for all commands: `admit` finds the admission of each and returns its changes.

Admission validates a command against the world as it would be with all earlier commands of the same batch,
and either refuses with a sentence or answers with changes and a Result. It decides nothing that the planners
decide. What does not belong here: the admissions themselves (one file per noun).
"""

from __future__ import annotations

from collections.abc import Mapping

from swarmpy.model import commands as c
from swarmpy.plan import features
from swarmpy.plan.admission import cluster, files, network, node, service, standalone, tasks
from swarmpy.state.changes import Change
from swarmpy.state.snapshot import Snapshot


def admit(
    now: int, world: Snapshot, command: c.AnyCommand, seats: Mapping[str, bool]
) -> tuple[list[Change], c.Result]:
    """Changes and answer of a command at cluster time `now` (ns).

    `seats`: the nodes with a vote in the log, and whether the leader heard from each lately, itself included.
    Raises model.errors.Refusal.
    """
    first_use = features.require(world, features.of_command(command))
    changes, result = _admit(now, world, command, seats)
    return [*first_use, *changes], result


def _admit(
    now: int, world: Snapshot, command: c.AnyCommand, seats: Mapping[str, bool]
) -> tuple[list[Change], c.Result]:
    match command:
        case c.CreateFile() | c.UpdateFile() | c.ReviseFile() | c.RemoveFile():
            return _admit_file(now, world, command)
        case c.ReportTasks():
            return tasks.report(now, world, command)
        case c.CreateService():
            return service.create(now, world, command)
        case c.UpdateService():
            return service.update(now, world, command)
        case c.RemoveService():
            return service.remove(now, world, command)
        case c.CreateNetwork() | c.RemoveNetwork() | c.AttachContainer() | c.DetachContainer():
            return _admit_network(now, world, command)
        case c.InitCluster():
            return cluster.init(now, world, command)
        case c.UpdateCluster():
            return cluster.update(now, world, command)
        case c.AddPools():
            return cluster.add_pools(now, world, command)
        case _:
            return _admit_node(now, world, command, seats)


def _admit_file(
    now: int, world: Snapshot, command: c.CreateFile | c.UpdateFile | c.ReviseFile | c.RemoveFile
) -> tuple[list[Change], c.Result]:
    match command:
        case c.CreateFile():
            return files.create(now, world, command)
        case c.UpdateFile():
            return files.update(now, world, command)
        case c.ReviseFile():
            return files.revise(now, world, command)
        case c.RemoveFile():
            return files.remove(now, world, command)


def _admit_network(now: int, world: Snapshot, command: c.NetworkCommand) -> tuple[list[Change], c.Result]:
    match command:
        case c.CreateNetwork():
            return network.create(now, world, command)
        case c.RemoveNetwork():
            return network.remove(now, world, command)
        case c.AttachContainer():
            return standalone.attach(now, world, command)
        case c.DetachContainer():
            return standalone.detach(now, world, command)


def _admit_node(
    now: int, world: Snapshot, command: c.NodeCommand, seats: Mapping[str, bool]
) -> tuple[list[Change], c.Result]:
    match command:
        case c.ObserveNode():
            return node.observe(now, world, command)
        case c.UpdateNode():
            return node.update(now, world, command, seats)
        case c.RemoveNode():
            return node.remove(now, world, command)
        case c.JoinNode():
            return node.join(now, world, command)
        case c.RenewCertificate():
            return node.renew(now, world, command)
        case c.SetRole():
            return node.set_role(now, world, command)
        case c.ObserveMachine():
            return node.observe_machine(now, world, command)
        case c.Leave():
            return node.leave(now, world, command)
        case c.DaemonEnds():
            return node.daemon_ends(now, world, command)
