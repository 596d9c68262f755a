"""Resolution of object references: by full ID, then exact name, then unique ID prefix.

Matching is case-sensitive, although no two names differ only by case. Nodes can share a hostname, typically
after a leave and a join: the name then means the live node, or the dead one when it is to be removed.
"""

from collections.abc import Callable, Iterable, Sequence
from functools import partial

from swarmpy.model.errors import InvalidArgument, NotFound
from swarmpy.model.kinds import NAME_INDEX, NETWORK, NODE, SERVICE, TASK, Kind
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.objects import Node, Object, Service, Task
from swarmpy.state.cluster_state import ClusterState


def find[O: Object](kind: Kind[O], state: ClusterState, reference: str) -> O:
    """Resolve a reference to an object of `kind`. Raises NotFound or InvalidArgument."""
    matches = _narrow(_match_exact(kind, state, reference), max) or _match_prefix(kind, state, reference)
    return _require_unique(kind.name, reference, matches)


service = partial(find, SERVICE)
network = partial(find, NETWORK)
node = partial(find, NODE)
task = partial(find, TASK)


def node_to_remove(state: ClusterState, reference: str) -> Node:
    """Resolve a reference like `node`, but prefer the dead one of the nodes that share a hostname."""
    matches = _narrow(_match_exact(NODE, state, reference), min) or _match_prefix(NODE, state, reference)
    return _require_unique(NODE.name, reference, matches)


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
        return _require_unique("node", reference, _narrow(nodes, max))
    matches: list[Service | Task | Node] = [
        *_match_prefix(SERVICE, state, reference),
        *_match_prefix(TASK, state, reference),
        *_match_prefix(NODE, state, reference),
    ]
    if len(matches) > 1:
        raise InvalidArgument(
            f"{reference} is ambiguous ({len(matches)} matches found){_node_choices(matches)}"
        )
    if not matches:
        raise NotFound(f"no service, task or node {reference} found")
    return matches[0]


def _match_exact[O: Object](kind: Kind[O], state: ClusterState, reference: str) -> list[O]:
    """Return the object with that ID, or else those with that name. Nodes can share a hostname."""
    table = state.table(kind)
    if (item := table.get(reference)) is not None and not kind.removed(item):
        return [item]
    candidates = state.revisions(kind, reference)[-1:] if NAME_INDEX in kind.indexes else table
    return [candidate for candidate in candidates if reference and kind.name_of(candidate) == reference]


def _match_prefix[O: Object](kind: Kind[O], state: ClusterState, reference: str) -> list[O]:
    matches = (item for item in state.table(kind) if reference and item.id.startswith(reference))
    return [match for match in matches if state.is_listed(kind, match)]


def _narrow[O: Object](matches: list[O], pick: Callable[[Iterable[int]], int]) -> list[O]:
    """Keep the matches with the highest (`max`) or lowest (`min`) liveness."""
    wanted = pick(map(_liveness, matches)) if matches else 0
    return [match for match in matches if _liveness(match) == wanted]


def _liveness(item: Object) -> int:
    """Rank a node that left below one that is down and may return, and that below everything else."""
    if not isinstance(item, Node) or item.status.state is not NodeState.DOWN:
        return 2
    return 0 if item.status.has_left else 1


def _node_choices(matches: Sequence[Object]) -> str:
    """Return the end of an ambiguity error, which lists the matching nodes; "" if there are none."""
    choices = sorted(
        f"{item.id} ({item.status.state.api_name}, {item.status.address or 'no address'})"
        for item in matches
        if isinstance(item, Node)
    )
    return f": use one of the node IDs {', '.join(choices)}" if choices else ""


def _require_unique[O: Object](kind: str, reference: str, matches: Sequence[O]) -> O:
    if not matches:
        raise NotFound(f"{kind} {reference} not found")
    if len(matches) > 1:
        raise InvalidArgument(
            f"{kind} {reference} is ambiguous ({len(matches)} matches found){_node_choices(matches)}"
        )
    return matches[0]
