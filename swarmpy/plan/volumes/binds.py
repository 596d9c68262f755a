"""Writable bind mounts: the nodes on which a task finds its data, and the surveys that look for it.

The rules are those of `stack deploy`, which can also create a source or refuse a file. A slot stays where it
last ran. A slot that has never run joins a service of its stack, or else goes where the source is not empty.
"""

import posixpath
from collections.abc import Callable, Iterable
from dataclasses import dataclass

from msgspec.structs import replace

from swarmpy.model import ids
from swarmpy.model.commands import ReportBindSources
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.labels.volumes import NONE
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import BindContent, BindSource, Node, Service, Task
from swarmpy.model.streams.bind_sources import Source
from swarmpy.plan import constraints
from swarmpy.plan.nodes.status import has_same_address, is_reachable
from swarmpy.plan.volumes import data, scratch
from swarmpy.plan.volumes.affinity import affinity_of, has_one_replica, spreads_on_purpose
from swarmpy.plan.volumes.mounts import node_name, user_of
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState

MAX_TASKS = 200
"""Tasks and records per survey, which bounds its Raft entry."""


@dataclass(frozen=True, slots=True)
class Sites:
    """The nodes, by ID, on which a task finds the data in its bind sources `paths`."""

    paths: tuple[str, ...]
    node_ids: frozenset[str]
    last: str = ""
    """The node on which the slot last ran, if it has run."""
    differ: bool = False
    """Whether the nodes have different data, of which the user must choose one."""


def recorded_paths(task: Task) -> tuple[str, ...]:
    """Return the task's bind sources to put on record.

    There are none for a global task, which never moves, or for a job, which fails over.
    """
    return data.bound_paths(task.template) if task.slot and not (task.job or task.one_off) else ()


def pinned_paths(state: ClusterState, service: Service | None, task: Task) -> tuple[str, ...]:
    """Return the task's bind sources that decide where it runs."""
    paths = recorded_paths(task)
    if not paths or service is None or affinity_of(state, service) == NONE:
        return ()
    free = {item.path for item in _records(state, paths) if item.content == "special"}
    free.update(scratch.sources(state, task))
    return tuple(path for path in paths if path not in free)


def pinned_sources(state: ClusterState) -> list[BindSource]:
    """Return the sources on a node's own disk that a slot of an existing service stays with."""

    def pins(service: Service | None, path: str) -> bool:
        if service is None or affinity_of(state, service) == NONE:
            return False
        container = service.view.task_template.container
        mounts = (one for one in container.mounts if posixpath.normpath(one.source) == path)
        return any(
            one.may_be_data and not scratch.applies_to(state, service.name, container, one) for one in mounts
        )

    local = (item for item in state.bind_sources if item.content not in ("network", "special"))
    return [
        one for one in local if any(pins(state.service_named(user.service), one.path) for user in one.users)
    ]


def sites(state: ClusterState, service: Service | None, task: Task) -> Sites | None:
    """Return where the task may run, or None if no node is known to have data for it."""
    paths = pinned_paths(state, service, task)
    if service is None or not paths:
        return None
    records = _records(state, paths)
    own = _own(records, task)
    allowed = [item for item in records if _is_allowed(state, task, item)]
    if not own and (mounted := {item.node_id for item in allowed if item.content == "network"}):
        local = {item.path for item in records if item.content == "filled"}
        if local <= {item.path for item in records if item.content == "network"}:
            return Sites(paths, frozenset(mounted))  # other nodes may have only the empty mount point
    used = {item.node_id for item in allowed if any(user.service == service.name for user in item.users)}
    filled = [item for item in allowed if item.content == "filled"]
    home = max(own, key=lambda item: (item in allowed, item.updated_at), default=None)
    last = home.node_id if home else ""
    is_single = has_one_replica(service)
    if home in allowed and (is_single or spreads_on_purpose(service.view)):
        return Sites(paths, frozenset({last}), last)
    if is_single:
        found = _fullest(paths, filled, last) if home or not used else Sites(paths, frozenset(used))
    elif home or (filled and not spreads_on_purpose(service.view)):
        found = Sites(paths, frozenset(used.union(item.node_id for item in filled)), last)
    else:
        return None
    if found.node_ids:
        return found
    # The constraints exclude every node with data. For a new service, that means that it wants a source of
    # its own.
    is_new = not (task.replaces or service.previous_spec)
    was_asked = task.binds_surveyed and is_reachable(state.nodes.get(last))
    if is_new or not own or (was_asked and all(item.content == "empty" for item in own)):
        return None
    return Sites(paths, frozenset({last}), last)


def _records(state: ClusterState, paths: Iterable[str]) -> list[BindSource]:
    return [item for path in paths for item in state.bind_sources_at(path)]


def _own(records: list[BindSource], task: Task) -> list[BindSource]:
    """Return the records of the data that the task's slot has on a node's own disk."""
    return [item for item in records if user_of(task) in item.users and item.content != "network"]


def _is_allowed(state: ClusterState, task: Task, item: BindSource) -> bool:
    """Return whether the task's constraints allow the source's node.

    A removed node is allowed for a slot that used the source, unless a `node.id==` or `node.hostname==`
    constraint lacks that node's ID.
    """
    expressions = task.view.placement.constraints
    if (node := state.nodes.get(item.node_id)) is not None:
        return constraints.node_matches(expressions, node)
    parsed = constraints.parse_all(expressions) or ()
    named = (one for one in parsed if one.equal and one.key.lower() in ("node.id", "node.hostname"))
    return user_of(task) in item.users and all(item.node_id in one.value for one in named)


def _fullest(paths: tuple[str, ...], filled: list[BindSource], last: str) -> Sites:
    """Return the nodes on which most of the sources are not empty."""
    digests: dict[str, list[str]] = {}
    for item in filled:
        digests.setdefault(item.node_id, []).append(item.digest)
    most = max(map(len, digests.values()), default=0)
    best = {node_id: tuple(found) for node_id, found in digests.items() if len(found) == most}
    return Sites(paths, frozenset(best), last, differ=len(set(best.values())) > 1)


def beside_stack(
    state: ClusterState, service: Service, task: Task, placed: Callable[[str], list[Task]]
) -> Sites | None:
    """Return the node on which another service of the stack writes to one of the task's sources. `placed`
    returns a service's tasks that have a node.
    """
    stack = service.view.labels.get(NAMESPACE_LABEL)
    local = {item.source for item in data.classify(state, task) if item.kind == "bind"}
    paths = tuple(path for path in pinned_paths(state, service, task) if path in local)
    if not stack or not paths:
        return None
    for other in state.services:
        is_partner = other.id != service.id and other.view.labels.get(NAMESPACE_LABEL) == stack
        if not is_partner or not has_one_replica(other):
            continue
        for item in placed(other.id):
            node = state.nodes.get(item.node_id)
            is_allowed = node is not None and constraints.node_matches(task.view.placement.constraints, node)
            if is_allowed and set(paths).intersection(pinned_paths(state, other, item)):
                return Sites(paths, frozenset({item.node_id}))
    return None


def new_record(state: ClusterState, path: str, node_id: str) -> BindSource:
    """Return the record of a source that has no users and was not surveyed."""
    key = ids.derive_id("bind-source", path, node_id)
    return BindSource(id=key, path=path, node_id=node_id, node_name=node_name(state, node_id))


# ------------------------------------------------------------ surveys


def awaited_paths(state: ClusterState, task: Task) -> tuple[str, ...]:
    """Return the sources that the nodes must be asked for before the task can be placed."""
    if task.binds_surveyed or task.status.state >= TaskState.ASSIGNED or task.desired > TaskState.RUNNING:
        return ()
    paths = pinned_paths(state, state.services.get(task.service_id), task)
    has_home = any(_is_allowed(state, task, item) for item in _own(_records(state, paths), task))
    return () if has_home else paths


def next_survey(state: ClusterState) -> ReportBindSources | None:
    """Return the survey that is due, without answers. It also covers the sources that running tasks use."""
    tasks = [task for task in state.unassigned_tasks() if awaited_paths(state, task)][:MAX_TASKS]
    paths = {path for task in tasks for path in awaited_paths(state, task)}
    unknown = (item for item in state.bind_sources if item.content == "unknown")
    paths.update([item.path for item in unknown if is_reachable(state.nodes.get(item.node_id))][:MAX_TASKS])
    lost = (item for item in state.bind_sources if not is_reachable(state.nodes.get(item.node_id)))
    for item in lost:
        asked = {other.node_id for other in state.bind_sources_at(item.path)}
        if any(node.id not in asked and _has_rejoined(state, item, node) for node in state.nodes):
            paths.add(item.path)
    if not paths:
        return None
    return ReportBindSources(paths=tuple(sorted(paths)), tasks=tuple(task.id for task in tasks), sources={})


def _has_rejoined(state: ClusterState, item: BindSource, node: Node) -> bool:
    """Return whether `node` is the lost node of a source in use, and has joined again under a new ID.

    That happens after a restore.
    """
    lost = state.nodes.get(item.node_id)
    if not item.users or node.hostname != item.node_name or is_reachable(lost) or not is_reachable(node):
        return False
    return lost is None or has_same_address(lost, node)


def admit(state: ClusterState, survey: ReportBindSources) -> list[Change]:
    """Return the changes for the answers. A source that is empty and unused needs no record."""
    changes: list[Change] = []
    for node_id in sorted(survey.sources.keys() & state.nodes.rows.keys()):
        for path in survey.paths:
            if (source := survey.sources[node_id].get(path)) is None:
                continue
            blank = new_record(state, path, node_id)
            old = state.bind_sources.get(blank.id)
            new = replace(old or blank, content=_content(source), digest=source.digest[:64])
            former = [
                one for one in _records(state, [path]) if _has_rejoined(state, one, state.nodes[node_id])
            ]
            if former and new.content == "filled":
                users = {user for item in (new, *former) for user in item.users}
                new = replace(new, users=tuple(sorted(users)))
                changes += [Delete("bind-source", item.id, "its node has joined again") for item in former]
            if new != old and (old is not None or former or new.content != "empty"):
                changes.append(Put(new, f"node {new.node_name} was asked for {path}"))
    tasks = filter(None, map(state.tasks.get, survey.tasks))
    return [*changes, *(Put(replace(task, binds_surveyed=True), "its binds were surveyed") for task in tasks)]


def _content(source: Source) -> BindContent:
    if source.kind == "other":
        return "special"
    if source.shared:
        return "network"
    return "filled" if source.exists and not source.empty else "empty"
