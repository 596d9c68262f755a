"""References: how a user's word finds an object: by full id, then exact name, then unique beginning of an id.

Case counts, though no two names differ by it alone. What does not belong here: lists and their filters
(api/filters.py), whether what is found fits the purpose.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import TypeVar

from swarmpy.model.errors import InvalidArgument, NotFound
from swarmpy.model.kinds import NAME_INDEX, NETWORK, NODE, SERVICE, TASK, Kind
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Node, Object, Service, Task
from swarmpy.state.snapshot import Snapshot

O = TypeVar("O", bound=Object)  # noqa: E741  the customary letter for an object


def find(kind: Kind[O], world: Snapshot, reference: str) -> O:
    """The object of that kind. Raises NotFound or InvalidArgument."""
    return _only(kind.name, reference, _exact(kind, world, reference) or _prefixed(kind, world, reference))


service = partial(find, SERVICE)
network = partial(find, NETWORK)
node = partial(find, NODE)
task = partial(find, TASK)


def anything(world: Snapshot, reference: str) -> Service | Task | Node:
    """A service, or else a task, or else a node. SERVICE.SLOT means the slot's newest task, SERVICE.SLOT.ID
    the task itself. Raises NotFound or InvalidArgument."""
    if services := _exact(SERVICE, world, reference):
        return services[0]
    in_slot = [item for item in world.tasks if reference == item.name.rpartition(".")[0]]
    if tasks := _exact(TASK, world, reference) or in_slot:
        return max(tasks, key=lambda one: (one.desired <= TaskState.RUNNING, one.created_at, one.id))
    if nodes := _exact(NODE, world, reference):
        return _only("node", reference, nodes)
    found: list[Service | Task | Node] = [
        *_prefixed(SERVICE, world, reference),
        *_prefixed(TASK, world, reference),
        *_prefixed(NODE, world, reference),
    ]
    if len(found) > 1:
        raise InvalidArgument(f"{reference} is ambiguous ({len(found)} matches found)")
    if not found:
        raise NotFound(f"no service, task or node {reference} found")
    return found[0]


def _exact(kind: Kind[O], world: Snapshot, reference: str) -> list[O]:
    """The object with that ID, else those with that name. Several nodes may share a host name."""
    table = world.table(kind)
    if (item := table.get(reference)) is not None and not kind.removed(item):
        return [item]
    candidates = world.revisions(kind, reference)[-1:] if NAME_INDEX in kind.indexes else table
    return [one for one in candidates if reference and kind.name_of(one) == reference]


def _prefixed(kind: Kind[O], world: Snapshot, reference: str) -> list[O]:
    found = (one for one in world.table(kind) if reference and one.id.startswith(reference))
    return [one for one in found if world.is_listed(kind, one)]


def _only(kind: str, reference: str, found: Sequence[O]) -> O:
    if not found:
        raise NotFound(f"{kind} {reference} not found")
    if len(found) > 1:
        raise InvalidArgument(f"{kind} {reference} is ambiguous ({len(found)} matches found)")
    return found[0]
