"""Converts the cluster state, and keeps it converted while Raft entries of earlier releases are applied.

A conversion yields the changes that bring a state to today's format. Each one must:

- go by the state's content, and yield nothing for today's format, because it runs again after Raft entries;
- read and write only the kinds in `INPUTS`, because no other change runs it again;
- write only what the previous release reads with the same meaning, because that may lead or follow. Choices
  are the exception: they are committed only when the gate opens (plan/cluster/upgrade.py);
- order its changes so that it completes the work after any prefix, because they may fill several entries.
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
"""Each sees the result of those before it."""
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
"""Most entries change only other kinds, such as tasks, and then cost no conversion."""


@dataclass(frozen=True, slots=True)
class Converted:
    """A stored state, and the same in today's format."""

    stored: ClusterState
    """The state as the Raft log has it, which is the same on managers of both releases."""
    state: ClusterState
    """What all other code reads. Its objects have the versions of `stored`, which a leader checks."""
    changes: tuple[Change, ...] = ()
    """What a leader commits to make `stored` equal to `state`, except for choices."""


def convert(stored: ClusterState, earlier: ClusterState | None = None) -> Converted:
    """Convert a state. One whose gate is open needs nothing, as its leader has committed all conversions.

    Objects that are equal to those of the `earlier` result are shared with it, because watchers find changes
    by identity.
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
    """Return a converted state without what waits for the gate. Converting it again brings that back."""
    if gate_is_open(state):
        return state
    return state.with_unstamped(Delete("choice", item.id) for item in state.choices)


def _as_stored(change: Change, stored: ClusterState) -> Change:
    item = stored.object(*change.key)
    return Delete(*change.key) if item is None else Put(item)


def _shared(change: Change, earlier: ClusterState | None) -> Change:
    known = earlier.object(*change.key) if earlier else None
    return Put(known) if isinstance(change, Put) and known is not None and known == change.item else change
