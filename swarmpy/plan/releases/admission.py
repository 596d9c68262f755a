"""Admission as the leader does it: that of plan/admission, plus releases, which are made of its commands."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from swarmpy.model import commands as c
from swarmpy.model.audit import Caller
from swarmpy.plan import features
from swarmpy.plan.access import admission as access
from swarmpy.plan.admission.users import calling_user
from swarmpy.plan.releases import execution, recording
from swarmpy.plan.releases.ledger import Ledger
from swarmpy.state.changes import Change
from swarmpy.state.snapshot import ClusterState


def admit(
    now: int,
    state: ClusterState,
    command: c.AnyCommand,
    voters: Mapping[str, bool],
    caller: Caller | None = None,
) -> tuple[list[Change], c.Result]:
    """Return the changes and result of `command` at cluster time `now` (ns). Raises ClusterError.

    Other commands are recorded only once the cluster uses the feature level of releases, so that an ordinary
    update never rules out a downgrade.
    """
    user = calling_user(state, caller)
    if isinstance(command, c.StartRelease | c.AdvanceRelease):
        access.check(state, user, command)
    ledger = Ledger(now, state)
    if isinstance(command, c.StartRelease):
        ledger.apply(features.require(state, [features.RELEASES]))
        release = replace(
            command.release, author=recording.author_of(state, caller), user_id=user.id if user else ""
        )
        execution.start(ledger, release, command.follows)
        return ledger.changes, c.Result(id=release.id)
    if isinstance(command, c.AdvanceRelease):
        if (found := state.releases.get(command.id)) is not None and found.state == "running":
            execution.advance(ledger, found)
        return ledger.changes, c.Result(id=command.id)
    changes, result = access.admit(now, state, command, voters, user)
    if not isinstance(command, recording.RECORDED) or not features.is_in_use(state, features.RELEASES):
        return changes, result
    if isinstance(command, c.RemoveService):
        recording.cancel_steps(ledger, state.services[command.service])
    return [*ledger.changes, *recording.record(now, ledger.state, changes, caller)], result
