"""Refuses a commit whose mounts would take the place of data, and says how to bring that along.

Admission does so for a volume that loses its target (plan/admission/volume/departures.py). This module covers
the directories of nodes, and a folder of a volume that becomes a volume of its own.
"""

import hashlib
import posixpath
import shlex
from collections.abc import Iterator
from dataclasses import dataclass

from swarmpy.features.git.plan import path_volumes
from swarmpy.features.stacks.plan.deploy import Bind, Stack, StackError, Survey
from swarmpy.features.stacks.plan.deploy.bind_placement import checked_mounts, may_hold_data
from swarmpy.model import project_mounts
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.labels.volumes import LEAVE_LABEL, NONE
from swarmpy.model.lifecycle import holds_resources
from swarmpy.model.objects import Service
from swarmpy.model.project_mounts import below
from swarmpy.model.specs import Mount, ServiceSpec, service_view
from swarmpy.plan.access.ownership import Owner
from swarmpy.plan.admission.volume.departures import confirmed_by
from swarmpy.plan.constraints import node_matches
from swarmpy.plan.releases.history import stack_of
from swarmpy.plan.volumes.affinity import affinity_of
from swarmpy.plan.volumes.mounts import node_name
from swarmpy.plan.volumes.shared import current_copies
from swarmpy.state.cluster_state import ClusterState

MAX_LISTED = 5


@dataclass(frozen=True, slots=True)
class _Replacement:
    """A path of the nodes that a deployed service writes to, and the volume that follows it, if any."""

    service: Service
    source: str
    volume: str = ""


def sources_to_inspect(state: ClusterState, stack: Stack) -> frozenset[str]:
    """Return the paths that `check` needs in its survey."""
    return frozenset(item.source for item in _replacements(Owner(state, stack.name), stack))


def check(state: ClusterState, stack: Stack, survey: Survey) -> None:
    """Raise StackError unless all replaced data is imported, or a label confirms that it is left."""
    owner = Owner(state, stack.name)
    specs = [service_view(text) for text, _ in stack.services]
    confirmed = set[str]()
    for spec in (*specs, *(service.requested.view for service in owner.own_services)):
        confirmed |= confirmed_by(spec.labels)
    found = [
        item
        for item in _replacements(owner, stack)
        if item.source not in confirmed and not _is_imported(state, item)
        if _holders(state, stack, survey, item)
    ]
    if found:
        found.sort(key=lambda item: not item.volume)
        message = _refusal(state, stack.name, found, _holders(state, stack, survey, found[0]))
        raise StackError("service", found[0].service.name, FailedPrecondition(message))
    _check_splits(owner, specs, confirmed)


def _replacements(owner: Owner, stack: Stack) -> Iterator[_Replacement]:
    specs = {spec.name: spec for spec in (service_view(text) for text, _ in stack.services)}
    mounts = [mount for spec in specs.values() for mount in spec.task_template.container.mounts]
    paths = {
        mount.source: path_volumes.path_of(stack.name, mount.source)
        or path_volumes.path_of(stack.name, mount.source, path_volumes.FILE)
        for mount in mounts
    }
    existing = path_volumes.existing(owner) | path_volumes.existing(owner, path_volumes.FILE)
    for service in sorted(owner.own_services, key=lambda item: item.name):
        if affinity_of(owner.state, service) == NONE:
            continue
        for old in checked_mounts(service.view):
            if not may_hold_data(old, Bind()):
                continue
            found = list(_at_target(service, old, specs.get(service.name, ServiceSpec())))
            granted = stack.binds.get(old.source, Bind()).repository_path
            renamed = []
            for name, path in paths.items():
                # The service or its target may have been renamed in the same commit.
                if path and not found and old.source not in paths and old.source.endswith(f"/{path}"):
                    renamed.append(_Replacement(service, old.source, name))
                elif granted and path not in existing and (relative := below(path, granted)):
                    renamed.append(_Replacement(service, f"{old.source}/{relative}", name))
            yield from (*found, *renamed)
            if not found and not renamed and old.source not in paths:
                yield from _at_other_target(service, old, specs.get(service.name, ServiceSpec()))


def _at_target(service: Service, old: Mount, spec: ServiceSpec) -> Iterator[_Replacement]:
    """Yield what the spec puts in the place of a bind mount, or of a folder in or above it. The
    deployment's own checks cover another bind mount.
    """
    container = spec.task_template.container
    target = posixpath.normpath(old.target)
    before = {posixpath.normpath(mount.target) for mount in service.view.task_template.container.mounts}
    for mount in container.mounts:
        path = posixpath.normpath(mount.target)
        if mount.type == "bind":
            continue
        if path == target:
            yield _Replacement(service, old.source, mount.source)
        elif mount.source and path not in before and (relative := below(path, target)):
            yield _Replacement(service, f"{old.source}/{relative}", mount.source)
    project = project_mounts.from_labels(container.labels)
    for path, database in project.databases.items():
        if relative := below(path, target):
            yield _Replacement(service, f"{old.source}/{relative}", _own_volume(service, database))
        elif path == target:
            yield _Replacement(service, old.source, _own_volume(service, database))
            return
    delivered = {*project.bundles, *(one.path for one in container.files)}
    kinds = {posixpath.normpath(mount.target): mount.type for mount in container.mounts}
    folders = delivered.union(path for path, kind in kinds.items() if kind != "bind")
    if target in delivered or (target not in kinds and any(below(target, path) for path in folders)):
        yield _Replacement(service, old.source)


def _at_other_target(service: Service, old: Mount, spec: ServiceSpec) -> Iterator[_Replacement]:
    """Yield the volume that a service gains in the commit that takes away its bind mount."""
    mounts = spec.task_template.container.mounts
    if any(posixpath.normpath(mount.target) == posixpath.normpath(old.target) for mount in mounts):
        return
    before = {mount.source for mount in service.view.task_template.container.mounts}
    gained = [one.source for one in mounts if one.type == "volume" and not one.read_only]
    gained = [name for name in gained if name and name not in before]
    if gained:  # of several, any may be the one that is meant for the data
        yield _Replacement(service, old.source, gained[0] if len(gained) == 1 else "")


def _own_volume(service: Service, database: project_mounts.Database) -> str:
    """Return a database's volume, or "" if that is a whole folder's, which an import would overwrite."""
    is_own = path_volumes.path_of(stack_of(service), database.volume, path_volumes.FILE)
    return database.volume if is_own else ""


def _is_imported(state: ClusterState, item: _Replacement) -> bool:
    """Return whether the volume exists and the service has stopped.

    A copy is complete only if nothing writes to the original any more.
    """
    is_running = any(holds_resources(task.status.state) for task in state.tasks_of(item.service.id))
    return not is_running and bool(state.volumes_named(item.volume))


def _holders(state: ClusterState, stack: Stack, survey: Survey, item: _Replacement) -> list[str]:
    """Return the service's nodes that have data at the source, or else those that did not answer."""
    committed = {hashlib.sha256(bind.data).hexdigest() for bind in stack.binds.values()}
    holders = []
    unchecked = []
    for node in state.nodes:
        if not node_matches(item.service.view.task_template.placement.constraints, node):
            continue
        found = survey.sources.get(node.id, {}).get(item.source)
        if found is None:
            unchecked.append(node.hostname)
        elif found.kind in ("file", "directory") and not found.empty and found.digest not in committed:
            holders.append(node.hostname)
    return sorted(holders or unchecked)


def _refusal(state: ClusterState, stack: str, found: list[_Replacement], nodes: list[str]) -> str:
    """Explain the first replacement, whose data is on `nodes`, and name the others."""
    first = found[0]
    place = f"{first.source} on node {', '.join(nodes[:MAX_LISTED])}"
    others = sorted({item.source for item in found} - {first.source})[:MAX_LISTED]
    ending = f"Then run 'swarmpy stack follow {stack}'"
    if others:
        ending += f". The commit also replaces {', '.join(others)}"
    if not first.volume:
        leave = _leave_command(first.service, [first.source, *others])
        return (
            f"it may have written to {place}, which the commit replaces. Give each folder with data a mount "
            f"of its own, and the next try says how to import it; put a single file in a volume with "
            f"'swarmpy volume import'. Once nothing else is needed there, run {leave}. {ending}"
        )
    stops = dict.fromkeys(_stop_command(item.service) for item in found if item.source == first.source)
    flags = f"--node {nodes[0]}"
    if state.volumes_named(first.volume):
        flags = "--overwrite"
        place += f", which may be newer than what {first.volume} has"
    pack = f"'tar -C {shlex.quote(first.source)} -cf data.tar .'"
    if file := posixpath.basename(path_volumes.path_of(stack, first.volume, path_volumes.FILE)):
        copy = shlex.join(["cp", "-p", first.source, f"import/{file}"])
        pack = f"'mkdir -m 777 import', '{copy}' and 'tar -C import -cf data.tar .'"
    return (
        f"it keeps data in {place}, and would get the volume {first.volume} instead. To bring the data "
        f"along, run {' and '.join(stops)}, and wait until the containers have exited. Then run as root "
        f"{pack} on that node, and 'swarmpy volume import {flags} {first.volume} data.tar'. To leave it, run "
        f"{_leave_command(first.service, [first.source])}. {ending}"
    )


def _leave_command(service: Service, sources: list[str]) -> str:
    value = shlex.quote(",".join(sorted(confirmed_by(service.requested.view.labels).union(sources))))
    return f"'swarmpy service update --label-add {LEAVE_LABEL}={value} {service.name}', which deletes nothing"


def _stop_command(service: Service) -> str:
    if service.view.mode.api_name == "replicated":
        return f"'swarmpy service scale {service.name}=0'"
    return f"'swarmpy service rm {service.name}'"


def _check_splits(owner: Owner, specs: list[ServiceSpec], confirmed: set[str]) -> None:
    """Refuse a new volume for ./data/db while that of ./data may have files there."""
    existing = path_volumes.existing(owner)
    for spec in specs:
        for mount in spec.task_template.container.mounts:
            path = path_volumes.path_of(owner.stack, mount.source)
            outer = max((other for other in existing if below(path, other)), key=len, default="")
            name = path_volumes.volume_name(owner.stack, outer)
            copies = current_copies(owner.state, name)
            if path in existing or mount.source in confirmed or not copies:
                continue
            folder = shlex.quote(f"old/{below(path, outer)}")
            node = node_name(owner.state, copies[0].node_id)
            message = (
                f"./{path} would be a new volume, and hide what volume {name} has there. To bring the data "
                f"along, scale its writers to 0 and run as root 'swarmpy volume export --stop {name} "
                f"old.tar', 'mkdir old', 'tar -C old -xf old.tar', 'tar -C {folder} -cf new.tar .' and "
                f"'swarmpy volume import --node {node} {mount.source} new.tar'. To leave it, add the label "
                f"{LEAVE_LABEL}={mount.source} to a service. Then run 'swarmpy stack follow {owner.stack}'"
            )
            raise StackError("service", spec.name, FailedPrecondition(message))
