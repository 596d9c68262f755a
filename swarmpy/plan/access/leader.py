"""Admission as the leader does it: on behalf of the caller, with the features' records, and masked."""

from collections.abc import Callable, Mapping
from functools import partial

from swarmpy.model.audit import Caller
from swarmpy.model.commands import AnyCommand
from swarmpy.plan.access import admission as access
from swarmpy.plan.access.masking import masked
from swarmpy.plan.access.roles import calling_user
from swarmpy.plan.declaration import Admitted, Compound
from swarmpy.plan.rules import Rules
from swarmpy.state.cluster_state import ClusterState


def admit(
    now: int,
    state: ClusterState,
    command: AnyCommand,
    voters: Mapping[str, bool],
    caller: Caller | None = None,
    *,
    rules: Rules,
) -> Admitted:
    """Return the changes and result of `command` at cluster time `now` (ns). Raises ClusterError."""
    user = calling_user(state, caller)
    declaration = rules.table.find(command)
    if isinstance(declaration.admit, Compound):
        access.check(state, user, command, declaration.permission)
        declaration.check_gate(state)
        admit_step = partial(access.admit_step, rules)
        changes, result = declaration.admit.function(now, state, command, caller, admit_step)
    else:
        inner: Callable[[AnyCommand], Admitted] = partial(
            access.admit, now, state, voters=voters, user=user, rules=rules
        )
        for wrap in rules.wrappers:
            inner = partial(wrap, now, state, inner)
        changes, result = inner(command)
        for record in rules.recorders:
            changes, result = record(now, state, command, (changes, result), caller)
    return [masked(state, change) for change in changes], result
