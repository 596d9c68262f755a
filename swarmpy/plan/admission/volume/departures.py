"""Changes of a spec that put a task on other storage than the volume that it has been writing to."""

import posixpath
import shlex
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

from swarmpy.model import project_mounts
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.images import repository_of
from swarmpy.model.labels.volumes import LEAVE_LABEL, NONE, parse_leave
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, Task
from swarmpy.model.specs import Mount, service_view
from swarmpy.plan.orchestrator.modes.registry import mode_of
from swarmpy.plan.orchestrator.slots import SlotKey, new_task, spec_parts
from swarmpy.plan.releases.history import releases_of, stack_of
from swarmpy.plan.releases.specs import text_of
from swarmpy.plan.volumes import data
from swarmpy.plan.volumes.affinity import affinity_of
from swarmpy.plan.volumes.kept import kept_by_service
from swarmpy.plan.volumes.mounts import (
    ANONYMOUS_LABEL,
    is_disposable,
    is_from_image,
    is_local,
    requested_volume,
    task_mounts,
    user_of,
    volume_mounts,
)
from swarmpy.state.cluster_state import ClusterState

MAX_SLOTS = 100
"""Slots whose volumes are checked."""


@dataclass(frozen=True, slots=True)
class _Departure:
    """A path at which a slot's next task lacks the volume with its data."""

    path: str
    volume: str
    names: tuple[str, ...]
    """The names with which a user can confirm leaving the volume: the spec's name template, then the volume's
    own name.
    """
    successor: str
    """What the task gets there instead, or "" if that is the container's own directory."""
    to_other_volume: bool
    """Whether the successor is a named volume, into which the data could be imported."""
    place: str = "there"
    """Where the task gets the successor."""


def check(
    state: ClusterState, old: Service, new: Service, requested: Mapping[str, str] | None = None
) -> None:
    """Reject a change that takes a task off the volume with its data, unless the user has confirmed it.

    The label `leave-volume` confirms it by naming the volume, in either spec or in the labels `requested`.
    Raises FailedPrecondition.
    """
    found = _unconfirmed(state, old, new, requested or {})
    if found and not _undoes_failure(state, old, new, {item.path for item in found}):
        raise _error(old, new, found)


def check_renamed(state: ClusterState, old: Service, new: Service, created: Sequence[Service]) -> None:
    """Apply `check` to a new service that looks like `old` under another name.

    That is a service with the same image repository and a mount at the same path as `old`, which has left its
    stack. `created` has all new services, because another of them may take the volume over. Raises
    FailedPrecondition.
    """
    if not _is_alike(old, new):
        return
    paths = set(map(_path, new.view.task_template.container.mounts))
    heirs = (item for item in created if _is_alike(old, item))
    taken = {mount.source for item in heirs for mount in item.view.task_template.container.mounts}
    found = [
        item
        for item in _unconfirmed(state, old, new, {})
        if item.path in paths and item.names[0] not in taken
    ]
    if found:
        raise _error(old, new, found)


def _is_alike(old: Service, new: Service) -> bool:
    repositories = {repository_of(item.view.task_template.container.image) for item in (old, new)}
    return len(repositories) == 1 and old.view.mode.api_name == new.view.mode.api_name and not old.view.is_job


def _unconfirmed(
    state: ClusterState, old: Service, new: Service, requested: Mapping[str, str]
) -> list[_Departure]:
    confirmed = set[str]().union(*map(confirmed_by, (old.requested.view.labels, new.view.labels, requested)))
    return [
        item for item in _departures(state, old, new) if item.successor and confirmed.isdisjoint(item.names)
    ]


def _error(old: Service, new: Service, found: list[_Departure]) -> FailedPrecondition:
    first = found[0]
    subject = "" if old.name == new.name else f"its successor {new.name} "
    names = ",".join(sorted({item.names[0] for item in found}))
    carry_over = (
        ". To take the data along, first scale the service to 0 and run 'swarmpy volume export' and 'import'"
    )
    return FailedPrecondition(
        f"service {old.name} has its data at {first.path} in volume {first.volume}, and {subject}would get "
        f"{first.successor} {first.place} instead: keep the volume, or confirm with --leave-volume "
        f"{shlex.quote(names)} in a 'service update' (the label {LEAVE_LABEL}, under deploy.labels in a "
        f"stack file), which deletes nothing{carry_over if first.to_other_volume else ''}"
    )


def departure_warnings(state: ClusterState, old: Service | None, new: Service) -> Iterator[str]:
    """Warn about each volume with data that the new tasks of an admitted change no longer mount."""
    found = {item.names[0]: item for item in _departures(state, old, new)} if old is not None else {}
    for name, item in found.items():
        yield f"the new tasks no longer have volume {name} at {item.path}: its data is kept, but not copied"


def confirmed_by(labels: Mapping[str, str]) -> frozenset[str]:
    """Return the names of the volumes that a service's labels allow its tasks to leave."""
    with suppress(ValueError):  # an older version stored any value
        return parse_leave(labels.get(LEAVE_LABEL, ""))
    return frozenset()


def _undoes_failure(state: ClusterState, old: Service, new: Service, paths: set[str]) -> bool:
    """Return whether the change goes back to the volumes from before an update that has not succeeded."""
    if not old.previous_spec or not _has_failed(state, old):
        return False
    previous = Service(id=old.id, name=old.name, spec=old.previous_spec)
    before, after = (
        {_path(mount): mount.source for mount in item.view.task_template.container.mounts}
        for item in (previous, new)
    )
    is_same = all(before.get(path) == after.get(path) for path in paths)
    return is_same and not any(item.successor for item in _departures(state, previous, new))


def _has_failed(state: ClusterState, service: Service) -> bool:
    """Return whether the service's last update is unfinished or has failed.

    In a stack, an update has also failed if its release has failed, even because of another service.
    """
    if service.update is not None and service.update.state in ("updating", "paused"):
        return True
    releases = [item for item in releases_of(state, stack_of(service)) if item.state != "running"]
    last = max(releases, key=lambda item: item.number, default=None)
    if last is None or last.state != "failed":
        return False
    return service.update is None or last.created_at <= service.update.started_at <= last.ended_at


def _departures(state: ClusterState, old: Service, new: Service) -> Iterator[_Departure]:
    if affinity_of(state, new) == NONE or not (_has_volumes(old) or old.name in kept_by_service(state)):
        return
    tasks = [task for task in state.tasks_of(old.id) if not task.is_canary]
    declared = {path for task in tasks for path in task.status.covered_volumes}
    delivered = project_mounts.from_labels(new.view.task_template.container.labels).bundles
    for slot in _slots(state, old, tasks):
        before, after = (new_task(state.at, state, item, slot, origin="volume") for item in (old, new))
        others = {_path(mount): mount for mount in after.view.container.mounts}
        templates = {_path(mount): mount.source for mount in volume_mounts(before.template)}
        gained = _gained(state, before, after, new)
        is_revert = any(_had_before(state, old, after, item) for item in gained)
        for node_id, mount in _written(state, old, before):
            path = _path(mount)
            named = {_path(item): item for item in task_mounts(state, after, node_id, new)}
            successor = _successor(mount, named.get(path), others.get(path), is_declared=path in declared)
            if path in delivered:
                successor = "the project's read-only files"
            is_gone = all(item.source != mount.source for item in named.values())
            if successor is None or not (successor or (is_gone and not is_from_image(mount))):
                continue
            names = (templates.get(path, mount.source), mount.source)
            is_renamed = path in named and named[path].source != mount.source
            found = _Departure(path, mount.source, names, successor, is_renamed and path not in delivered)
            if is_revert and is_gone and path not in others and path not in delivered:
                found = replace(found, successor="")
            elif gained and not successor:  # both the source and the target have changed
                found = _at_other_target(found, gained[0])
            yield found


def _gained(state: ClusterState, before: Task, after: Task, new: Service) -> list[data.Storage]:
    """Return the mounts for data whose source and target are both new to the task."""
    old = data.classify(state, before)
    sources = {item.source for item in old}
    targets = {posixpath.normpath(item.target) for item in old}
    return [
        item
        for item in data.classify(state, after, new)
        if item.holds_data and item.source and item.kind != "image"
        if item.source not in sources and posixpath.normpath(item.target) not in targets
    ]


def _had_before(state: ClusterState, service: Service, task: Task, item: data.Storage) -> bool:
    """Return whether the slot has used the volume `item` before, or an earlier spec has the same mount.

    Only the specs that a rollback can return to count.
    """
    if any(user_of(task) in copy.users for copy in state.volumes_named(item.source)):
        return True
    kept = (one for one in state.release_specs if (one.kind, one.name) == ("service", service.name))
    wanted = {
        (mount.source, mount.target) for mount in task.view.container.mounts if mount.target == item.target
    }
    for text in filter(None, (service.previous_spec, *map(text_of, kept))):
        if any(
            (one.source, one.target) in wanted for one in service_view(text).task_template.container.mounts
        ):
            return True
    return False


def _at_other_target(departure: _Departure, item: data.Storage) -> _Departure:
    successor = f"the directory {item.source}" if item.is_path else f"volume {item.source}"
    return replace(
        departure, successor=successor, place=f"at {item.target}", to_other_volume=not item.is_path
    )


def _has_volumes(service: Service) -> bool:
    return '"Mounts"' in spec_parts(service.spec)[0]


def _slots(state: ClusterState, service: Service, tasks: list[Task]) -> list[SlotKey]:
    if mode_of(service).per_node:
        return [*sorted(state.nodes.rows)]
    live = {task.slot_key for task in tasks if task.desired <= TaskState.RUNNING}
    return [*sorted({1, *live}, key=int)[:MAX_SLOTS]]


def _written(state: ClusterState, service: Service, task: Task) -> Iterator[tuple[str, Mount]]:
    """Yield the task's mounts of volumes that its slot has written to, each with a node that has it."""
    user = user_of(task)
    targets = {item.target for item in data.classify(state, task, service) if item.holds_data}
    nodes = {item.node_id for item in state.volumes_of(user) if user in item.users}
    candidates = [task.node_id] if task.node_id else [*sorted(nodes), ""]
    for node_id in candidates:
        for mount in task_mounts(state, task, node_id, service):
            copies = (item for item in state.volumes_named(mount.source) if node_id in ("", item.node_id))
            has_data = any(not item.missing and (user in item.users or not is_local(item)) for item in copies)
            if has_data and mount.target in targets:
                yield node_id, mount


def _successor(old: Mount, named: Mount | None, other: Mount | None, *, is_declared: bool) -> str | None:
    """Describe what the new task gets in place of the volume `old`, or return "" if it gets nothing.

    Return None if the volume stays, or if an unnamed volume is now declared disposable.
    """
    if named is not None and named.source != old.source:
        return f"volume {named.source}"
    if named is not None:
        return None if _subpath(named) == _subpath(old) else "another subpath of it"
    if other is None:
        return "the empty volume that its image declares" if is_declared and not is_from_image(old) else ""
    if other.type == "tmpfs" or is_disposable(other):
        is_unnamed = is_from_image(old) or ANONYMOUS_LABEL in requested_volume(old).labels
        if is_unnamed:
            return None
    if other.type == "tmpfs":
        return "a tmpfs"
    return f"the directory {other.source}" if other.type == "bind" else "a new volume for each task"


def _path(mount: Mount) -> str:
    return posixpath.normpath(mount.target)


def _subpath(mount: Mount) -> str:
    return posixpath.normpath(mount.volume_options.subpath if mount.volume_options else "")
