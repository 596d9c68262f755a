"""Plans the restore of everything that was on a lost node, stack by stack."""

from collections import defaultdict
from dataclasses import dataclass

from swarmpy.features.snapshots.plan import moments, restore_admission
from swarmpy.features.snapshots.plan.owners import Access
from swarmpy.features.snapshots.plan.schedule import stack_using
from swarmpy.model.commands import RestoreVolumes
from swarmpy.model.errors import FailedPrecondition, NotFound
from swarmpy.model.ids import derive_id
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.objects import BindSource, Volume
from swarmpy.model.snapshots import Manifest
from swarmpy.plan.access.commands import check_data
from swarmpy.plan.nodes.status import lacks_only_daemon
from swarmpy.plan.volume_lifecycle import sources
from swarmpy.plan.volumes import recovery
from swarmpy.plan.volumes.mounts import node_name
from swarmpy.plan.volumes.waits import START_DAEMON
from swarmpy.state.cluster_state import ClusterState


@dataclass(frozen=True, slots=True)
class Unit:
    """The lost volumes of a stack, or of a service outside any. They come from one snapshot."""

    name: str
    volumes: tuple[Volume, ...]


def units(state: ClusterState, access: Access, node: str) -> list[Unit]:
    """Return what the user has lost with a node, which is given by its ID or hostname. Raises ClusterError.

    The node may have been removed, and a new machine may have its name.
    """
    known = [one for one in state.nodes if node in (one.id, one.hostname)]
    if any(map(lacks_only_daemon, known)):
        raise FailedPrecondition(f"node {node} may still run its tasks: {START_DAEMON}")
    ids = {one.id for one in known if one.status.state is NodeState.DOWN}
    records: list[Volume | BindSource] = [*state.volumes, *state.bind_sources]
    removed = (one for one in records if one.node_id not in state.nodes)
    ids.update(one.node_id for one in removed if node in (one.node_id, one.node_name))
    if not ids and known:
        raise FailedPrecondition(
            f"node {node} is not down, so its data is left alone: name a volume to restore"
        )
    if not ids:
        raise NotFound(f"node {node} not found: see 'swarmpy node ls'")
    found = defaultdict[str, list[Volume]](list)
    for volume in (one for key in sorted(ids) for one in recovery.stranded(state, key)):
        stack = stack_using(state, (volume.name, volume.node_id))
        if access.user is None or stack in access.user.stacks:
            found[f"stack {stack}" if stack else f"service {volume.users[0].service}"].append(volume)
    if not found:
        raise NotFound(
            f"no service waits for data of node {node}: see 'swarmpy snapshot ls --volumes', and name one"
        )
    return [Unit(name, tuple(volumes)) for name, volumes in sorted(found.items())]


def entries_of(state: ClusterState, access: Access, unit: Unit, manifest: Manifest | None) -> moments.Entries:
    """Return what a manifest has of the unit's volumes, as far as the user may have it."""
    if manifest is None:
        return {}
    allowed = access.narrowed(manifest)
    found = {(one.name, one.node_id): sources.entry_for(state, allowed, one) for one in unit.volumes}
    return {key: entry for key, entry in found.items() if entry is not None}


def commands(
    state: ClusterState, access: Access, unit: Unit, manifest: Manifest, seed: str, target: str
) -> tuple[list[RestoreVolumes], ClusterState]:
    """Return the commands that restore a unit from a manifest that has only its entries, and the state once
    they are admitted. Raises ClusterError if any would be refused, so that no unit is restored in part.
    """
    for volume in unit.volumes:
        if access.user is not None:
            check_data(state, access.user, volume.name)
    found: list[RestoreVolumes] = []
    for entry in manifest.volumes:
        holder = sources.holder_id(state, entry)
        if not any(entry.name in one.restores and one.node_id == holder for one in found):
            command = sources.request(state, manifest, entry, derive_id(seed, len(found)), target=target)
            _check_lost(state, unit, command)
            state = state.with_changes(restore_admission.request(state.at, state, command), at=state.at)
            found.append(command)
    return found, state


def _check_lost(state: ClusterState, unit: Unit, command: RestoreVolumes) -> None:
    if all(one.node_id != command.node_id for one in unit.volumes):
        raise FailedPrecondition(
            f"the snapshot has volume {min(command.restores)} of node {node_name(state, command.node_id)} "
            "instead: restore the volumes by name"
        )
