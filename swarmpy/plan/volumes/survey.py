"""Volume surveys: when the nodes are asked which of them has a volume, and what their answers change.

The cluster state knows the volumes that its tasks have used. It does not know those that users made, those
of a node that joined again under a new ID, or what happened after the backup that it was restored from. For
that, nodes keep a `Mark` beside each volume that a task writes to, and the marks are replayed in time order.
"""

from collections.abc import Mapping

from msgspec.structs import replace

from swarmpy.model.commands import ReportSurvey
from swarmpy.model.labels.volumes import NONE
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Node, Service, Task, Volume
from swarmpy.model.streams.volumes import LocalVolume, Mark, MarkParams
from swarmpy.plan import levels
from swarmpy.plan.nodes.status import has_same_address, is_reachable
from swarmpy.plan.volumes import replicas
from swarmpy.plan.volumes.affinity import affinity_of
from swarmpy.plan.volumes.lineage import MAX_EARLIER_NODES
from swarmpy.plan.volumes.mounts import (
    is_external,
    is_local,
    is_plain,
    new_volume,
    task_volumes,
    tasks_using,
    user_of,
    volume_mounts,
)
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState

MAX_NAMES = 200
"""Volume names per survey, which bounds its Raft entry."""


def start_marks(state: ClusterState, service: Service | None, task: Task) -> tuple[MarkParams, ...]:
    """Return the marks that the task's node writes before it starts the task.

    A mark also names the volume's earlier users, so that a backup from before a service was renamed
    recognizes the volume. A global task's data never goes elsewhere, so its marks have no time and are not
    replayed. They only say that the cluster uses the volume.
    """
    if not volume_mounts(task.template) or affinity_of(state, service) == NONE:
        return ()
    marks = []
    for name, requested in task_volumes(state, task, task.node_id).items():
        if requested.writable and is_local(requested):
            record = state.volume_on(name, task.node_id)
            users = tuple(sorted({user_of(task), *(record.users if record else ())}))
            at = task.state_since if task.slot else 0
            marks.append(MarkParams(name=name, mark=Mark(at=at, node=task.node_id, users=users)))
    return tuple(marks)


def must_answer(node: Node) -> bool:
    """Return whether a survey waits for the node."""
    return is_reachable(node) and not node.description.problem


def surveyed_names(state: ClusterState, task: Task) -> list[str]:
    """Return the volumes of a task that surveys look for until it is assigned."""
    is_pending = task.status.state < TaskState.ASSIGNED and task.desired <= TaskState.RUNNING
    if not (is_pending and volume_mounts(task.template)):
        return []
    if affinity_of(state, state.services.get(task.service_id)) == NONE:
        return []
    local = (name for name, item in task_volumes(state, task, task.node_id).items() if is_local(item))
    return sorted(name for name in local if not replicas.active(state, name))


def awaited_names(state: ClusterState, task: Task) -> list[str]:
    """Return the volumes that a survey must find or confirm before the task can be placed."""
    user = user_of(task)
    awaited = []
    for name in surveyed_names(state, task):
        copies = state.volumes_named(name)
        if task.node_id:  # a global task: other nodes may have made the volume with options
            if not task.volumes_surveyed and state.volume_on(name, task.node_id) is None:
                awaited.append(name)
            continue
        is_known = task.volumes_surveyed or any(user in item.users for item in copies)
        if not is_known or any(_can_be_confirmed(state, item) for item in copies):
            awaited.append(name)
    return awaited


def _can_be_confirmed(state: ClusterState, volume: Volume) -> bool:
    if not volume.restored_from or replicas.active(state, volume.name):
        return False
    return is_reachable(state.nodes.get(volume.node_id))


def next_survey(state: ClusterState) -> ReportSurvey | None:
    """Return the survey that is due, without answers. The volumes for which tasks wait come first."""
    pending = [task for task in state.unassigned_tasks() if surveyed_names(state, task)]
    names = dict.fromkeys(name for task in pending for name in awaited_names(state, task))
    names |= dict.fromkeys(volume.name for volume in state.volumes if _can_be_confirmed(state, volume))
    names |= dict.fromkeys(name for task in pending for name in surveyed_names(state, task))
    chosen = set(list(names)[:MAX_NAMES])
    asking = (task for task in pending if not task.volumes_surveyed and awaited_names(state, task))
    tasks = tuple(task.id for task in asking if chosen.issuperset(awaited_names(state, task)))[:MAX_NAMES]
    survey = ReportSurvey(version=state.version, names=tuple(sorted(chosen)), tasks=tasks, volumes={})
    return survey if chosen else None


def admit(state: ClusterState, survey: ReportSurvey) -> list[Change]:
    """Return the changes for the answers. A survey that lacks an answer that it needs changes nothing."""
    unasked = [node for node in state.nodes if node.id not in survey.volumes]
    if any(map(must_answer, unasked)):
        return []
    tasks = [task for key in survey.tasks if (task := state.tasks.get(key)) is not None]
    external = {
        name
        for task in tasks
        for name, volume in task_volumes(state, task, "").items()
        if not task.node_id and is_external(state.services.get(task.service_id), volume)
    }
    changes: list[Change] = []
    undecided: set[str] = set()
    for name in (item for item in survey.names if not replicas.active(state, item)):
        if any(item.version > survey.version or item.hold for item in state.volumes_named(name)):
            undecided.add(name)  # the answers may be out of date
            continue
        copies = _Copies(state, name, survey.volumes)
        changes += copies.update(external=name in external, complete=not unasked)
        if name in external and unasked and not copies.records:
            undecided.add(name)
    for task in tasks:
        if undecided.isdisjoint(task_volumes(state, task, task.node_id)):
            changes.append(Put(replace(task, volumes_surveyed=True), "its volumes were surveyed"))
    return changes


class _Copies:
    """The records of one volume name by node ID, as the answers change them."""

    def __init__(
        self, state: ClusterState, name: str, answers: Mapping[str, tuple[LocalVolume, ...]]
    ) -> None:
        self._state = state
        self._name = name
        self._answered = answers.keys()
        self._found = {
            node_id: volume
            for node_id in sorted(answers)
            for volume in answers[node_id]
            if volume.name == name
            and node_id in state.nodes
            and not replicas.is_dormant(state, name, node_id)
        }
        self.records = {item.node_id: item for item in state.volumes_named(name)}

    def update(self, *, external: bool, complete: bool) -> list[Change]:
        """Apply the answers and return the changes. `complete` means that every node has answered."""
        before = dict(self.records)
        self._follow_rejoined_nodes()
        current = list(filter(_is_current, self.records.values()))
        if not current or any(item.restored_from for item in current):
            self._replay_marks()
        else:
            self._update_old_copies()
        self._record_found(external=external)
        self._confirm(complete=complete)
        cause = f"the nodes were asked for volume {self._name}"
        return [
            *(Put(item, cause) for key, item in self.records.items() if item != before.get(key)),
            *(Delete("volume", item.id, cause) for key, item in before.items() if key not in self.records),
        ]

    def _record(self, node_id: str) -> Volume:
        return self.records.get(node_id) or new_volume(self._state, self._name, node_id)

    def _follow_rejoined_nodes(self) -> None:
        for old in list(self.records.values()):
            for node_id in (key for key in self._found if key not in self.records):
                if old.node_id in self.records and self._is_same_disk(old, node_id):
                    del self.records[old.node_id]
                    self.records[node_id] = self._rejoined(old, node_id)
                    for key, item in self.records.items():
                        if item.moved_to == old.node_id:
                            self.records[key] = replace(item, moved_to=node_id)

    def _rejoined(self, old: Volume, node_id: str) -> Volume:
        record = replace(old, id=self._record(node_id).id, node_id=node_id)
        if not levels.gate_is_open(self._state):
            return record
        return replace(record, rejoined_from=(*old.rejoined_from, old.node_id)[-MAX_EARLIER_NODES:])

    def _is_same_disk(self, old: Volume, node_id: str) -> bool:
        """Return whether the node is the lost node of `old`, which has joined again with its data.

        A cloned machine has the same mark, and perhaps the same hostname, but it cannot have had the address.
        """
        lost = self._state.nodes.get(old.node_id)
        node = self._state.nodes[node_id]
        copy = self._found[node_id]
        if is_reachable(lost) or copy.empty or node.hostname != old.node_name:
            return False
        if lost is not None:
            return has_same_address(lost, node)
        return copy.mark is not None and copy.mark.node in (old.node_id, *old.rejoined_from)

    def _replay_marks(self) -> None:
        known_until = max((item.restored_from for item in self.records.values()), default=0)
        marks = [
            (node_id, copy.mark)
            for node_id, copy in self._found.items()
            if copy.mark is not None
            and copy.mark.at > known_until
            and (known_until or node_id not in self.records or self.records[node_id].unwritten)
        ]
        for node_id, mark in sorted(marks, key=lambda item: (item[1].at, not item[1].moved_to)):
            self._replay(node_id, mark)

    def _replay(self, node_id: str, mark: Mark) -> None:
        marked = self._record(node_id)
        target = self._record(mark.moved_to or node_id)
        users = {*mark.users, *marked.users, *target.users}
        for key, item in self.records.items():
            if taken := users.intersection(item.users):
                taken.update(user for user in item.users if not self._state.service_named(user.service))
                users |= taken  # with the names that the service had before
                rest = sorted(set(item.users) - taken)
                left_by = sorted(taken.union(item.left_by))
                self.records[key] = replace(item, users=tuple(rest), left_by=tuple(left_by))
        self.records[node_id] = replace(
            marked, users=(), left_by=(), moved_to=mark.moved_to, unclaimed=False, found=False
        )
        name = target.node_name if target.node_id in self._state.nodes else mark.moved_to_name
        self.records[target.node_id] = replace(
            target,
            users=tuple(sorted(users)),
            left_by=(),
            moved_to="",
            unclaimed=not users,
            found=False,
            unwritten=False,
            node_name=name or target.node_name,
            restored_from=mark.at - 1,  # its own mark may say more
        )

    def _update_old_copies(self) -> None:
        """Update the restored records of old copies from the marks on their nodes.

        After a restore, the current copy may be known before the others' nodes answer: from an adopted task,
        or from an earlier survey. Their marks then only say which of them were moved since the backup.
        """
        backup = max(item.restored_from for item in self.records.values())
        for node_id, copy in self._found.items():
            record = self._record(node_id)
            mark = copy.mark
            is_confirmed = node_id in self.records and not record.restored_from
            if backup and mark is not None and mark.at > backup and not (is_confirmed or record.users):
                left_by = () if mark.moved_to else tuple(sorted({*record.left_by, *mark.users}))
                self.records[node_id] = replace(record, moved_to=mark.moved_to, left_by=left_by)

    def _record_found(self, *, external: bool) -> None:
        """Record the volumes that users made. An empty one matters only if the stack file asks for it."""
        wanted = not any(map(_is_current, self.records.values()))
        has_data = any(not copy.empty for copy in self._found.values())
        for node_id, copy in self._found.items():
            record = self._record(node_id)
            if not copy.empty:
                record = replace(record, missing=False)
            if copy.options or copy.driver != "local":
                record = replace(record, driver=copy.driver, options=copy.options)
            if not is_local(record):
                record = replace(record, users=(), left_by=(), unclaimed=False, found=False)
            elif wanted and node_id not in self.records:
                is_only = external and not has_data and len(self._found) == 1
                record = replace(record, found=not copy.empty or is_only)
            if node_id in self.records or record.found or not is_plain(record):
                self.records[node_id] = record

    def _confirm(self, *, complete: bool) -> None:
        """Drop the records of volumes that are gone, and confirm the restored records of the nodes that
        answered.

        A volume that is gone but held current data before a restore may have moved to a node that was not
        asked. Its record stays unconfirmed until the survey is `complete`.
        """
        for node_id, item in list(self.records.items()):
            is_gone = node_id in self._answered and node_id not in self._found
            is_needed = item.users or item.restore or item.missing
            if is_gone and not (is_needed or tasks_using(self._state, self._name, node_id)):
                del self.records[node_id]
            elif node_id in self._answered and (complete or not (is_gone and item.users)):
                self.records[node_id] = replace(item, restored_from=0)


def _is_current(volume: Volume) -> bool:
    return (bool(volume.users) and not volume.unwritten) or volume.unclaimed
