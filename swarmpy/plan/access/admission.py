"""Admission on behalf of a user: the entry point for the leader, a release's steps and a stack's plan.

The rules are imported on first use, so that a cluster without users does not load them.
"""

from collections.abc import Mapping

from swarmpy.model import commands as c
from swarmpy.model.objects import User
from swarmpy.plan.access.roles import restricted
from swarmpy.plan.admission.admit import admit as admit_command
from swarmpy.plan.declaration import Admitted, Permission
from swarmpy.plan.rules import Rules
from swarmpy.state.cluster_state import ClusterState
lazy from swarmpy.plan.access import boundaries, commands


def check(state: ClusterState, user: User | None, command: c.AnyCommand, permission: Permission) -> None:
    """Apply the rule of a command that `admit` does not handle. Raises PermissionDenied."""
    if (limited := restricted(user)) is not None:
        commands.check(state, limited, command, permission)


def admit(
    now: int,
    state: ClusterState,
    command: c.AnyCommand,
    voters: Mapping[str, bool],
    user: User | None,
    *,
    rules: Rules,
) -> Admitted:
    """Return the changes and result of `command` at cluster time `now` (ns). Raises ClusterError."""
    if (limited := restricted(user)) is None:
        changes, result = admit_command(now, state, command, voters, rules)
    else:
        changes, result = commands.admit(now, state, command, voters, limited, rules=rules)
    if isinstance(command, c.CreateService | c.UpdateService | c.RecordImage | c.RecordPlatforms) and (
        state.users.rows or any(image.pushed_for for image in state.images.rows.values())
    ):
        changes = boundaries.enforce(state, command, changes, limited)
    return changes, result


def admit_step(
    rules: Rules, now: int, state: ClusterState, command: c.AnyCommand, user: User | None
) -> Admitted:
    """Admit one step of a larger operation. With `rules` bound, this is an `AdmitStep`."""
    return admit(now, state, command, {}, user, rules=rules)
