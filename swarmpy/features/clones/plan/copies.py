"""Which of the source's data goes into which of the clone's volumes.

They are paired by service and mount path, which covers anonymous volumes, templates and bind mounts alike,
and a clone whose code has changed since it was made.
"""

import posixpath
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass

from msgspec.structs import replace

from swarmpy.features.clones.plan.blueprint import service_name
from swarmpy.features.stacks.plan.copies.adapt import FILE_ADVICE
from swarmpy.features.stacks.plan.copies.mounts import own_name
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Clone, ImageVolume, Service, Task, VolumeUser
from swarmpy.model.specs import Mount, service_view
from swarmpy.model.streams.bind_sources import Source
from swarmpy.plan.orchestrator.slots import new_task
from swarmpy.plan.volumes import anonymous
from swarmpy.plan.volumes.data import Storage, classify
from swarmpy.plan.volumes.mounts import lender_of, requested_volume, task_mounts, user_of
from swarmpy.plan.volumes.saved import Key
from swarmpy.state.cluster_state import ClusterState


@dataclass(frozen=True, slots=True, kw_only=True)
class Copy:
    """One of the source's volumes or folders, and the clone's volume that gets its data."""

    source: str
    user: VolumeUser
    """The source's slot whose data it is, if the replicas differ."""
    node_id: str
    """Where that slot has run last, or "" if it never has."""
    name: str
    labels: Mapping[str, str]
    services: frozenset[str]
    """The clone's services that mount it."""
    is_scratch: bool
    """Whether the clone can do without its files."""
    is_bound_to_node: bool = False
    """Whether its name may be another on any other node."""
    kept_for: ImageVolume | None = None
    """Set if only an image declares it."""
    space: int = 0
    """The bytes that the source takes on its disk, if known. A snapshot has holes for its preallocated space,
    which the clone's database fills as it runs.
    """

    def choose(self, candidates: Mapping[Key, Iterable[VolumeUser]]) -> Key | None:
        """Return the one with its data, given the users of volumes by their name and node."""
        named = sorted(key for key in candidates if key[0] == self.source)
        return max(
            named, key=lambda key: (self.user in candidates[key], key[1] == self.node_id), default=None
        )


def pair(
    state: ClusterState, clone: Clone, originals: Iterable[str], texts: Iterable[str]
) -> tuple[list[Copy], list[str]]:
    """Return the copies from the specs of the source to those of the clone, and notes on what is left out.

    Raises FailedPrecondition for data that cannot be copied.
    """
    own = [_as_service(state, text) for text in texts]
    copies: dict[str, Copy] = {}
    notes = []
    for service in (_as_service(state, text) for text in originals):
        task, live = _first_task(state, service)
        mounts = {one.name: _mounts_of(state, one, task.node_id) for one in own}
        for item in _data_of(state, service, task, live):
            if copy := _copy_of(state, clone, task, item, mounts):
                _check_readable(service, item)
                _add(copies, copy)
            elif item.holds_data:
                notes.append(f"{item.source} is not copied, because the clone has no volume for it")
    return list(copies.values()), list(dict.fromkeys(notes))


def _copy_of(
    state: ClusterState, clone: Clone, task: Task, item: Storage, mounts: Mapping[str, Mapping[str, Mount]]
) -> Copy | None:
    """Find the place for one of a task's mounts. `mounts` has the clone's, by service and path."""
    twin = service_name(clone, task.service_name)
    path = posixpath.normpath(item.target)
    by_name = {mount.source: mount for found in mounts.values() for mount in found.values()}
    mount = mounts.get(twin, {}).get(path) or by_name.get(own_name(clone, item.source))
    kept_for = None
    if mount is not None:
        name, labels = mount.source, requested_volume(mount).labels
    elif item.kind == "image" and twin in mounts and state.service_named(twin) is None:
        name, labels = anonymous.name_of(twin, path, "1"), {NAMESPACE_LABEL: clone.id}
        kept_for = ImageVolume(twin, path)
    else:
        return None
    services = {key for key, found in mounts.items() if name in (one.source for one in found.values())}
    return Copy(
        source=item.source,
        user=user_of(task),
        node_id=task.node_id,
        name=name,
        labels=labels,
        services=frozenset(services or {twin}),
        is_scratch=item.is_scratch,
        is_bound_to_node=any(".Node." in one.source for one in task.view.container.mounts),
        kept_for=kept_for,
    )


def _add(copies: dict[str, Copy], copy: Copy) -> None:
    other = copies.setdefault(copy.name, copy)
    if other.source != copy.source:
        raise FailedPrecondition(
            f"{other.source} and {copy.source} would both become the volume {copy.name}: rename one"
        )
    if not other.node_id or (other.is_scratch and not copy.is_scratch):
        copies[copy.name] = copy


def _as_service(state: ClusterState, text: str) -> Service:
    name = service_view(text).name
    return replace(state.service_named(name) or Service(id="", name=name, spec=text), spec=text)


def _first_task(state: ClusterState, service: Service) -> tuple[Task, Task | None]:
    """Return a task of the spec for the first slot, on that slot's node, and the one that runs there."""
    placed = [one for one in state.tasks_of(service.id) if one.node_id and not one.is_canary]
    live = min(
        placed, key=lambda one: (one.desired > TaskState.RUNNING, one.slot, -one.created_at), default=None
    )
    task = new_task(state.at, state, service, live.slot_key if live else 1, origin="clone")
    return replace(task, node_id=live.node_id if live else ""), live


def _mounts_of(state: ClusterState, service: Service, node_id: str) -> dict[str, Mount]:
    """Return the volumes that the service's only task would have on a node, by their path."""
    task = new_task(state.at, state, service, 1, origin="clone")
    mounts = (one for one in task_mounts(state, task, node_id, service) if not lender_of(one))
    return {posixpath.normpath(one.target): one for one in mounts}


def _data_of(state: ClusterState, service: Service, task: Task, live: Task | None) -> Iterator[Storage]:
    mounts = task.view.container.mounts
    borrowed = {one.target for one in mounts if lender_of(one)}
    for mount in mounts:
        is_unknown = mount.type == "bind" and "{{" in mount.source and mount.may_store_data
        if is_unknown or ".Service.ID" in mount.source:
            raise _refusal(service, mount.source, "its name depends on the service: give it a fixed one")
    reported = classify(state, live) if live else []
    for item in reported:
        if item.holds_data and item.is_only_writer and not item.source:
            raise _refusal(service, item.target, "only its present task has it: give it a named volume")
    for item in classify(state, task, service):
        is_only_read = item.is_path and not item.is_written  # it stays, or its writer's copy has it
        if item.source and item.target not in borrowed and not is_only_read:
            yield item


def _check_readable(service: Service, item: Storage) -> None:
    if item.kind == "remote":
        raise _refusal(service, item.source, "snapshots do not read network storage or a plugin's volumes")


def _refusal(service: Service, what: str, why: str) -> FailedPrecondition:
    return FailedPrecondition(f"{what} of service {service.name} cannot be copied, because {why}")


def has_files(copy: Copy, found: Source | None) -> bool:
    """Return whether a bind source may have any, given what its node says. Raises FailedPrecondition."""
    if found is not None and found.kind in ("file", "other"):
        raise FailedPrecondition(
            f"{copy.source} of service {copy.user.service} cannot be copied, because {FILE_ADVICE}"
        )
    return found is None or (found.exists and not found.empty)
