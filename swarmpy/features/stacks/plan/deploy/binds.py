"""Bind mounts in a stack: rewrites its services so that every task finds its sources.

A read-only source in the project is sent with the release if nodes lack it (delivery.py). For all others, the
service gets a constraint on `node.id` (bind_placement.py).
"""

import posixpath
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from typing import Any

from swarmpy.features.stacks.plan.deploy.bind_placement import (
    Placement,
    ServiceBinds,
    bound_volumes,
    checked_mounts,
    may_hold_data,
)
from swarmpy.features.stacks.plan.deploy.delivery import Delivery, is_delivered, is_small_file, was_delivered
from swarmpy.features.stacks.plan.deploy.model import Bind, OptionalKeys, Stack, Step, Survey
from swarmpy.features.stacks.plan.deploy.namespaces import favour_one_node
from swarmpy.model import storage
from swarmpy.model.project_mounts import below
from swarmpy.model.specs import Mount, ServiceSpec, compact_json, parse_spec, service_view
from swarmpy.model.streams.bind_sources import Source
from swarmpy.plan.lookup.stacks import is_followed
from swarmpy.plan.volumes import scratch
from swarmpy.state.cluster_state import ClusterState

_TIME_ZONE_FILES = ("/etc/localtime", "/etc/timezone", "/etc/TZ")


@dataclass(frozen=True, slots=True)
class Resolution:
    """The stack as it is deployed, the directories to create, and the placements by service name."""

    stack: Stack
    directories: tuple[Step, ...] = ()
    placements: dict[str, Placement] = field(default_factory=dict)


def paths_to_inspect(stack: Stack) -> dict[str, bool]:
    """Return the sources that `resolve` needs in its survey, each with whether it needs details."""
    paths = dict.fromkeys(sorted(stack.replaced_sources), True)
    for text, _ in stack.services:
        spec = service_view(text)
        for mount in (*checked_mounts(spec), *bound_volumes(spec.task_template.container)):
            bind = stack.binds.get(mount.source, Bind())
            paths[mount.source] = any(
                (paths.get(mount.source), bind.project_path, may_hold_data(mount, bind))
            )
    return paths


def resolve(state: ClusterState, stack: Stack, survey: Survey) -> Resolution:
    """Decide about the bind mounts of all services. Raises StackError."""
    sources = {node.id: dict(survey.sources.get(node.id, {})) for node in state.nodes}
    survey = replace(survey, sources=sources)
    homes = dict(survey.homes)
    texts = {service_view(text).name: text for text, _ in stack.services}
    services = [
        ServiceBinds(state, view, stack.binds, survey, homes, stack.optional.get(view.name, OptionalKeys()))
        for view in map(service_view, texts.values())
        if any(mount.type == "bind" for mount in view.task_template.container.mounts)
        or bound_volumes(view.task_template.container)
    ]
    favour_one_node(state, map(service_view, texts.values()), services)
    delivery = Delivery(stack.name)
    directories: list[Step] = []
    placements: dict[str, Placement] = {}
    for service in sorted(services, key=ServiceBinds.precedence):
        name = service.spec.name
        spec = parse_spec(texts[name])
        notes = list(_leave_out_time_zones(service, spec)) if is_followed(state, stack.name) else []
        for mount, bind in _deliverable(stack, service.spec):
            if _needs_shipping(stack.name, service, mount, bind):
                service.mounts.remove(mount)
                note = delivery.replace_mount(spec, mount.target, bind)
                if not is_delivered(state.service_named(name), mount.target):
                    notes.append(note)
        _leave_out_scratch(state, service, services)
        placement = service.place()
        placements[name] = replace(placement, notes=(*notes, *placement.notes))
        if placement.constraints:
            section = spec["TaskTemplate"].setdefault("Placement", {})
            section["Constraints"] = [*section.get("Constraints", ()), *placement.constraints]
        for node_id, path in placement.directories:
            sources[node_id][path] = Source(kind="directory", empty=True)
            note = f"it is created empty on node {state.nodes[node_id].hostname}, for service {name}"
            directories.append(Step("directory", path, "create", node_id, notes=(note,)))
        texts[name] = compact_json(spec)
    specs = tuple((texts[service_view(text).name], auth) for text, auth in stack.services)
    resolved = replace(stack, services=specs, files=(*stack.files, *delivery.files.values()))
    return Resolution(resolved, tuple(directories), placements)


def _leave_out_scratch(state: ClusterState, service: ServiceBinds, services: list[ServiceBinds]) -> None:
    """Ignore the service's scratch folders for its placement, unless another service mounts them too."""
    others = (
        one.spec for one in services if one is not service and not one.spec.mode.api_name.startswith("global")
    )
    theirs = [mount.source for spec in others for mount in checked_mounts(spec)]
    name, container = service.spec.name, service.spec.task_template.container
    ending = scratch.replaced_paths(state, name, container)
    for mount in scratch.folders(state, name, container):
        is_lasting = posixpath.normpath(mount.target) not in ending
        if is_lasting and mount in service.mounts and not storage.reaches(theirs, mount.source):
            service.mounts.remove(mount)


def _leave_out_time_zones(service: ServiceBinds, spec: dict[str, Any]) -> Iterator[str]:
    """Remove the mounts of time zone files that nodes lack, and yield a note for each.

    Debian 13 has no /etc/timezone. Compose starts such a service all the same.
    """
    container = spec["TaskTemplate"]["ContainerSpec"]
    for mount in [one for one in service.mounts if one.source in _TIME_ZONE_FILES]:
        if service.must_do_without(mount):
            service.mounts.remove(mount)
            container["Mounts"] = [one for one in container["Mounts"] if one["Target"] != mount.target]
            yield f"{mount.source} is not mounted, because not all nodes have it: set the variable TZ instead"


def ship(stack: Stack, wanted: Callable[[ServiceSpec, Mount], bool]) -> Stack:
    """Return the stack with the `wanted` sources delivered, whatever nodes have. Raises StackError."""
    delivery = Delivery(stack.name)
    services = []
    for text, auth in stack.services:
        spec = parse_spec(text)
        view = service_view(text)
        for mount, bind in _deliverable(stack, view):
            if wanted(view, mount):
                delivery.replace_mount(spec, mount.target, bind)
        services.append((compact_json(spec), auth))
    return replace(stack, services=tuple(services), files=(*stack.files, *delivery.files.values()))


def _deliverable(stack: Stack, spec: ServiceSpec) -> Iterator[tuple[Mount, Bind]]:
    """Yield the read-only mounts whose content the client has sent."""
    for mount in checked_mounts(spec):
        bind = stack.binds.get(mount.source, Bind())
        if not mount.read_only or not bind.project_path:
            continue
        if is_small_file(bind) or (bind.entries and not _is_written(stack, spec, mount)):
            yield mount, bind


def _is_written(stack: Stack, reader: ServiceSpec, mount: Mount) -> bool:
    """Return whether a service writes to the mount's source, so that `reader` would miss that in a copy."""
    own = {other.source for other in checked_mounts(reader)}
    for text, _ in stack.services:
        for other in checked_mounts(service_view(text)):
            if other.read_only or not stack.binds.get(other.source, Bind()).project_path:
                continue
            if other.source == mount.source or below(mount.source, other.source):
                return True
            is_whole = stack.binds[mount.source].project_path == "."
            if below(other.source, mount.source) and other.source not in own and not is_whole:
                return True
    return False


def _needs_shipping(stack: str, service: ServiceBinds, mount: Mount, bind: Bind) -> bool:
    """Return whether to send the source: a small file if any node lacks it, anything else if all nodes do.

    A source that was sent once is always sent, because otherwise the loss of a node could restart the
    service. A source with a route's page is always sent too, because every node's proxy needs it.
    """
    pages = (page for route in service.spec.routes for page in route.pages)
    if any(f"{page}/".startswith(f"{mount.target.rstrip('/')}/") for page in pages):
        return True
    if service.old and was_delivered(stack, bind, service.old.view.task_template.container):
        return True
    having = {key for key in service.nodes if _has_source(service, key, mount, bind)}
    if is_small_file(bind):
        return not service.nodes or having != service.nodes
    return not having


def _has_source(service: ServiceBinds, node_id: str, mount: Mount, bind: Bind) -> bool:
    """Return whether the node has the source of a bind mount.

    The Engine creates an empty directory where a source was missing. An empty directory therefore counts only
    if the deployed service may already mount it there.
    """
    found = service.source(node_id, mount)
    if found is None:
        return service.allowed_before(node_id, mount)
    if is_small_file(bind):
        return found.kind == "file"
    if found.kind == "directory" and found.empty:
        return service.allowed_before(node_id, mount)
    return found.exists
