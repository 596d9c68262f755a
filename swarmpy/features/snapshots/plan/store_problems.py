"""What `status` says of the built-in repository."""

from collections.abc import Iterable, Iterator

from swarmpy.features.snapshots.plan.placement import holders_of, homes
from swarmpy.features.snapshots.plan.schedule import settings_of
from swarmpy.model.lifecycle import Role
from swarmpy.model.snapshots import stored_name
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.problem_types import EVENT_LIFETIME, Facts, Problem
from swarmpy.plan.volumes.waits import listed
from swarmpy.state.cluster_state import ClusterState

_ELSEWHERE = "give 'swarmpy snapshot configure' a repository elsewhere"


def volume_names(state: ClusterState, directories: Iterable[str]) -> set[str]:
    """Return the volumes' names, and for a bind mount its source."""
    paths = {stored_name(item.path): item.path for item in state.bind_sources}
    names = (directory.split("/")[-2] for directory in directories if directory)
    return {paths.get(name, name) for name in names}


def erased(facts: Facts) -> Iterator[Problem]:
    """Yield the volumes whose snapshots are all gone, because a disk was short of room."""
    state = facts.state
    names = volume_names(state, (item.directory for item in state.snapshot_placements if not item.holders))
    for run in state.snapshots:
        if facts.now < run.updated_at + EVENT_LIFETIME:
            names.update(run.displaced)
    if names:
        yield Problem(
            kind="snapshot",
            subject="erased",
            name="Snapshots",
            severity="critical",
            label="Snapshots erased",
            detail=f"a disk was almost full, so all snapshots of {listed(names)} were erased",
            fix=f"free some disk space, add a node, or {_ELSEWHERE}",
            link="volumes",
            delay=0,
        )


def lost_ways_back(facts: Facts) -> Iterator[Problem]:
    """Yield an event for each snapshot that was kept as a way back, and had to give way."""
    for run in facts.state.snapshots:
        if facts.now < run.updated_at + EVENT_LIFETIME:
            for number, description in enumerate(run.lost):
                yield Problem(
                    kind="snapshot",
                    subject=f"{run.id}/{number}",
                    name="Snapshots",
                    severity="warning",
                    label="Snapshot erased for disk space",
                    detail=f"the snapshot of {description} can no longer be restored",
                    fix=f"to keep more, an admin can free some disk space, add a node, or {_ELSEWHERE}",
                    link="volumes",
                    delay=0,
                    occurred_at=run.updated_at,
                )


def is_password_at_risk(state: ClusterState) -> bool:
    """Return whether the password of the built-in repository in use is on one machine only."""
    if (settings := settings_of(state)) is None or not settings.repository.is_built_in:
        return False
    return not settings.password_shown and sum(node.role is Role.MANAGER for node in state.nodes) == 1


def store_risks(facts: Facts) -> Iterator[Problem]:
    """Yield what the loss of one machine would take: data with its snapshots, or what opens those."""
    state = facts.state
    if (settings := settings_of(state)) is None or not settings.repository.is_built_in:
        return
    stored = [item for item in state.snapshot_placements if item.directory and item.holders]
    alone = (
        item for item in stored if len(item.holders) == 1 and item.holders[0] in homes(state, item.directory)
    )
    if names := volume_names(state, (item.directory for item in alone)):
        yield Problem(
            kind="volume-snapshot",
            subject="same machine",
            name=listed(names),
            severity="warning",
            label="Snapshots on the same machine",
            detail="no other node stores them, so they would be lost with the data",
            fix=f"add a node with free disk space, or {_ELSEWHERE}",
            link="volumes",
        )
    holders = holders_of(state, "")
    managers = (node for node in state.nodes if node.role is Role.MANAGER and is_reachable(node))
    if len(holders) > 1 and (lacking := {node.hostname for node in managers if node.id not in holders}):
        yield Problem(
            kind="volume-snapshot",
            subject="managers",
            name=listed(lacking),
            severity="warning",
            label="Manager without the manifests",
            detail="if it were the only manager to survive, it could restore no snapshot",
            fix=f"free some of its disk space, or {_ELSEWHERE}",
            link="volumes",
        )
    if len(holders) == 1 and len(state.nodes) > 1:
        yield Problem(
            kind="volume-snapshot",
            subject="manifests",
            name="Snapshots",
            severity="warning",
            label="Manifests on one machine",
            detail="no other node stores the list of snapshots and the cluster state, which a restore needs",
            fix=f"start or add a node with free disk space, or {_ELSEWHERE}",
            link="volumes",
        )
    if stored and is_password_at_risk(state):
        yield Problem(
            kind="volume-snapshot",
            subject="password",
            name="Snapshots",
            severity="warning",
            label="Password on one machine",
            detail="only the manager has the snapshots' password, and a restore after its loss needs that",
            fix="keep the output of 'swarmpy snapshot password' outside the cluster",
            link="volumes",
        )
