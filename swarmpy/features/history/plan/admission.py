"""Admission of purges, and the record of when a user was given a stack."""

from msgspec.structs import replace

from swarmpy.model.commands import AnyCommand, PurgeHistory, Result, UpdateUser
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.objects import User
from swarmpy.plan.admission.cluster import require_cluster
from swarmpy.plan.declaration import Admitted, Declaration
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState

MAX_PURGES = 500
PURGE_LIFETIME = 8 * 86400 * 10**9
"""A purge is remembered, for nodes that are away, until everything that it covers has expired anyway."""


def _purge(_now: int, state: ClusterState, command: PurgeHistory) -> Admitted:
    cluster = require_cluster(state)
    new = command.purge
    kept = [
        old
        for old in cluster.history_purges
        if old.before > new.before - PURGE_LIFETIME and not new.covers(old.name, old.name, old.before)
    ]
    if len(kept) >= MAX_PURGES:
        raise FailedPrecondition(
            f"{MAX_PURGES} names were purged in the last 8 days, which is the limit: purge with --all"
        )
    updated = replace(cluster, history_purges=(*kept, new))
    return [Put(updated, "history purged")], Result()


def amend(now: int, state: ClusterState, command: AnyCommand, admitted: Admitted) -> Admitted:
    """Record when an updated user was given each stack."""
    if not isinstance(command, UpdateUser):
        return admitted
    changes, result = admitted
    return [_amended(now, state, change) for change in changes], result


def _amended(now: int, state: ClusterState, change: Change) -> Change:
    match change:
        case Put(User() as user, cause):
            added = [(stack, at) for stack, at in user.stacks_added if stack in user.stacks]
            added += ((stack, now) for stack in user.stacks if stack not in state.users[user.id].stacks)
            return Put(replace(user, stacks_added=tuple(added)), cause)
    return change


COMMANDS = (Declaration(PurgeHistory, _purge),)
