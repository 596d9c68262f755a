"""Resolution of object references: by full ID, then exact name, then unique ID prefix.

Matching is case-sensitive, although no two names differ only by case.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import TypeVar

from swarmpy.model.errors import InvalidArgument, NotFound
from swarmpy.model.kinds import NAME_INDEX, NETWORK, NODE, SERVICE, TASK, Kind
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Node, Object, Service, Task
from swarmpy.state.snapshot import ClusterState

O = TypeVar("O", bound=Object)  # noqa: E741  O for object


def find(kind: Kind[O], state: ClusterState, reference: str) -> O:
    """Resolve a reference to an object of `kind`. Raises NotFound or InvalidArgument."""
    return _require_unique(
        kind.name, reference, _match_exact(kind, state, reference) or _match_prefix(kind, state, reference)
    )


service = partial(find, SERVICE)
network = partial(find, NETWORK)
node = partial(find, NODE)
task = partial(find, TASK)


def find_any(state: ClusterState, reference: str) -> Service | Task | Node:
    """Resolve a reference to a service, task or node, in that order. SERVICE.SLOT is the slot's newest task,
    and SERVICE.SLOT.ID a specific task. Raises NotFound or InvalidArgument.
    """
    if services := _match_exact(SERVICE, state, reference):
        return services[0]
    in_slot = [item for item in state.tasks if reference == item.name.rpartition(".")[0]]
    if tasks := _match_exact(TASK, state, reference) or in_slot:
        return max(tasks, key=lambda item: (item.desired <= TaskState.RUNNING, item.created_at, item.id))
    if nodes := _match_exact(NODE, state, reference):
        return _require_unique("node", reference, nodes)
    matches: list[Service | Task | Node] = [
        *_match_prefix(SERVICE, state, reference),
        *_match_prefix(TASK, state, reference),
        *_match_prefix(NODE, state, reference),
    ]
    if len(matches) > 1:
        raise InvalidArgument(f"{reference} is ambiguous ({len(matches)} matches found)")
    if not matches:
        raise NotFound(f"no service, task or node {reference} found")
    return matches[0]


def _match_exact(kind: Kind[O], state: ClusterState, reference: str) -> list[O]:
    """Return the object with that ID, or else those with that name. Nodes can share a hostname."""
    table = state.table(kind)
    if (item := table.get(reference)) is not None and not kind.removed(item):
        return [item]
    candidates = state.revisions(kind, reference)[-1:] if NAME_INDEX in kind.indexes else table
    return [candidate for candidate in candidates if reference and kind.name_of(candidate) == reference]


def _match_prefix(kind: Kind[O], state: ClusterState, reference: str) -> list[O]:
    matches = (item for item in state.table(kind) if reference and item.id.startswith(reference))
    return [match for match in matches if state.is_listed(kind, match)]


def _require_unique(kind: str, reference: str, matches: Sequence[O]) -> O:
    if not matches:
        raise NotFound(f"{kind} {reference} not found")
    if len(matches) > 1:
        raise InvalidArgument(f"{kind} {reference} is ambiguous ({len(matches)} matches found)")
    return matches[0]
