"""Converts the cluster state, and keeps it converted while Raft entries of earlier releases are applied.

A conversion yields the changes that bring a state to today's format. Each conversion must:

- decide by the state's content, and yield nothing for a state in today's format, because it runs again after
  Raft entries;
- read and write only the kinds in `INPUTS`, because a change to another kind does not make it run again;
- write only what the previous release reads with the same meaning, because a manager of that release may be
  the leader or a follower. Choices are the exception: they are committed only when the gate opens
  (plan/cluster/upgrade.py);
- order its changes so that a new run completes the work after any prefix of them, because they may be spread
  over several Raft entries.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace

from swarmpy.migrations import cluster, scratch, service_defaults, stack_settings
from swarmpy.plan.levels import gate_is_open
from swarmpy.state.changes import Batch, Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState, apply

type Conversion = Callable[[ClusterState], Iterable[Change]]

CONVERSIONS: tuple[Conversion, ...] = (
    service_defaults.hide_dotfiles,
    service_defaults.label_services,
    service_defaults.label_releases,
    cluster.adopt_defaults,
    cluster.drop_unused_unlock_key,
    cluster.require_gateway,
    stack_settings.of_stacks,
    stack_settings.of_releases,
    scratch.of_services,
)
"""The conversions in the order in which they run. Each sees the result of those before it."""
INPUTS = frozenset(
    {
        "cluster",
        "service",
        "checkpoint",
        "release",
        "release-spec",
        "follow",
        "stack-setting",
        "choice",
        "volume",
    }
)
"""The object kinds that conversions read and write. Most Raft entries change only other kinds, such as tasks,
and so need no new conversion.
"""


@dataclass(frozen=True, slots=True)
class Converted:
    """A stored state, and the same in today's format."""

    stored: ClusterState
    """The state as the Raft log has it, which is the same on managers of both releases."""
    state: ClusterState
    """The state that all other code reads. Its objects keep the versions that they have in `stored`, because
    a leader checks the versions in commands against those.
    """
    changes: tuple[Change, ...] = ()
    """What a leader commits to make `stored` equal to `state`, except for choices."""


def convert(stored: ClusterState, earlier: ClusterState | None = None) -> Converted:
    """Convert a state to today's format.

    A state whose gate is open is returned as it is, because its leader has committed all conversions.

    Where a converted object equals the object in the `earlier` result, the earlier instance is reused,
    because watchers detect changes by identity.
    """
    if stored.cluster is None or gate_is_open(stored):
        return Converted(stored, stored)
    state = stored
    changes: list[Change] = []
    for conversion in CONVERSIONS:
        if found := list(conversion(state)):
            state = state.with_unstamped(_shared(change, earlier) for change in found)
            changes += (change for change in found if change.key[0] != "choice")
    return Converted(stored, state, tuple(changes))


def advance(before: Converted, batch: Batch, index: int) -> tuple[Converted, bool]:
    """Apply the batch committed at Raft log `index`, and return (result, whether it was accepted)."""
    stored, accepted = apply(before.stored, batch, index)
    if not accepted:
        return before, False
    if gate_is_open(stored) or any(change.key[0] in INPUTS for change in batch.changes):
        return convert(stored, before.state), True
    if before.state is before.stored:
        return Converted(stored, stored), True
    state = before.state.with_unstamped(_as_stored(change, stored) for change in batch.changes)
    state = replace(state, version=stored.version, at=stored.at, requests=stored.requests)
    return Converted(stored, state, before.changes), True


def readable_by_previous(state: ClusterState) -> ClusterState:
    """Return a converted state in a form that the previous release can read.

    While the gate is closed, the choices are removed. Converting the result again brings them back.
    """
    if gate_is_open(state):
        return state
    return state.with_unstamped(Delete("choice", item.id) for item in state.choices)


def _as_stored(change: Change, stored: ClusterState) -> Change:
    item = stored.object(*change.key)
    return Delete(*change.key) if item is None else Put(item)


def _shared(change: Change, earlier: ClusterState | None) -> Change:
    known = earlier.object(*change.key) if earlier else None
    return Put(known) if isinstance(change, Put) and known is not None and known == change.item else change
