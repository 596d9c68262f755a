"""Foreign writers: running containers that are no tasks of the cluster, and mount a source writable.

Each node reports its foreign writers in its description. A service must not begin to write beside one, since
that may be a second server on a database's files. Admission refuses such a spec, and the scheduler holds back
a first task if the writer is reported only later. A service that has used the source is never held back.
"""

import posixpath
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from swarmpy.model import storage
from swarmpy.model.choices import OTHER_WRITERS
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.objects import BindSource, ForeignWriter, Node, Service, Task, Volume
from swarmpy.model.specs import Mount, ServiceSpec
from swarmpy.plan.constraints import node_matches
from swarmpy.plan.levels import gate_is_open
from swarmpy.plan.lookup import choices
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.volumes.affinity import stays_local
from swarmpy.plan.volumes.mounts import requested_volume, task_mounts
from swarmpy.plan.volumes.waits import Wait
from swarmpy.state.cluster_state import ClusterState


class Conflict(NamedTuple):
    """A foreign writer of the volume or bind source `source`, to which `service` writes too."""

    service: str
    source: str
    node: Node
    writer: ForeignWriter

    @property
    def text(self) -> str:
        """Who writes to the source, as the end of a sentence that has named it."""
        node = self.node.hostname if is_reachable(self.node) else f"{self.node.hostname} (now down)"
        return f"container {self.writer.container} on node {node} mounts writable"

    @property
    def remedy(self) -> str:
        """The two remedies: stop the container for good, or allow both writers.

        Merely stopping the container is not enough, because it may start again with its Engine.
        """
        name = self.writer.container
        stop = f"docker update --restart no {name} && docker stop {name}"
        if self.writer.project:
            stop = f"docker compose -p {self.writer.project} down"
        allow = OTHER_WRITERS.command(self.service, self.source)
        return f"stop it there with '{stop}', or, if both can share the files, run '{allow}'"


def writers_of(state: ClusterState, source: str) -> list[tuple[Node, ForeignWriter]]:
    """Return the foreign writers of a volume name or normalized path. A down node has its last report."""
    nodes = (node for node in state.nodes.rows.values() if node.description.foreign_writers)
    found = ((node, one) for node in nodes for one in node.description.foreign_writers)
    return sorted((pair for pair in found if pair[1].source == source), key=lambda pair: pair[0].hostname)


def _written(mounts: Iterable[Mount]) -> dict[str, Mount]:
    """Return the mounts that may get data, by source.

    System paths are left out, because many containers mount them without `:ro`.
    """
    writable = (one for one in mounts if (one.may_be_data if one.type == "bind" else one.may_store_data))
    return {posixpath.normpath(one.source): one for one in writable if one.source}


def _conflicts(
    state: ClusterState, service: str, mounts: dict[str, Mount], constraints: tuple[str, ...]
) -> Iterator[Conflict]:
    """Yield the writers on the nodes that meet `constraints`, and on any node for network storage."""
    # until the gate opens, users cannot make the choice that allows other writers
    if not gate_is_open(state):
        return
    for source, mount in mounts.items():
        volume = requested_volume(mount)
        found = writers_of(state, source)
        if folder := storage.bound_path(volume.options):
            found += writers_of(state, folder)
        if found and not choices.is_chosen(state, OTHER_WRITERS, service, source):
            on_network = any(item.content == "network" for item in state.bind_sources_at(source))
            is_remote = on_network or not stays_local(state, volume)
            near = (pair for pair in found if is_remote or node_matches(constraints, pair[0]))
            yield from (Conflict(service, source, *pair) for pair in near)


def first_use_error(state: ClusterState, spec: ServiceSpec) -> FailedPrecondition | None:
    """Return the error for a spec whose service would begin to write beside a foreign writer."""
    mounts = _written(spec.task_template.container.mounts)
    if old := state.service_named(spec.name):
        known = _written(one for it in (old, old.requested) for one in it.view.task_template.container.mounts)
        mounts = {source: mount for source, mount in mounts.items() if source not in known}
    for one in _conflicts(state, spec.name, mounts, spec.task_template.placement.constraints):
        return FailedPrecondition(
            f"it would write to {storage.noun_of(one.source)} {one.source}, which {one.text}, and two "
            f"writers can destroy data: {one.remedy}"
        )
    return None


def check(state: ClusterState, service: Service) -> None:
    """Raise the `first_use_error` of a service that is about to be stored."""
    if error := first_use_error(state, service.view):
        raise error


def _written_by(state: ClusterState, task: Task) -> dict[str, Mount]:
    binds = (one for one in task.view.container.mounts if one.type == "bind")
    return _written((*task_mounts(state, task, task.node_id), *binds))


def conflicts_of(state: ClusterState, service: Service, task: Task) -> Iterator[Conflict]:
    """Yield the foreign writers that a task has beside it or, without a node, may get."""
    constraints = (f"node.id=={task.node_id}",) if task.node_id else task.view.placement.constraints
    return _conflicts(state, service.name, _written_by(state, task), constraints)


def for_first_use(state: ClusterState, task: Task) -> Wait | None:
    """Return the wait of a pending task that would be its service's first beside a foreign writer."""
    service = state.services.get(task.source_id)
    if service is None:
        return None
    for one in conflicts_of(state, service, task):
        if not _has_used(state, service, one.source, task.node_id):
            return Wait(f"volume {one.source}, which {one.text}", one.remedy, is_complete=True)
    return None


def _has_used(state: ClusterState, service: Service, source: str, node_id: str) -> bool:
    """Return whether a task of the service has used the source on the node `node_id`, or on any node if that
    is "".
    """
    records: list[Volume | BindSource] = [*state.volumes_named(source), *state.bind_sources_at(source)]
    users = (user for item in records if node_id in ("", item.node_id) for user in item.users)
    started = (one for one in state.tasks_of(service.id) if one.status.container_id)
    return any(user.service == service.name for user in users) or any(
        node_id in ("", one.node_id) and source in _written_by(state, one) for one in started
    )
