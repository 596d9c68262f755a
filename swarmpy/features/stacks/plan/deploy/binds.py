"""Bind mounts in a stack: rewrites its services so that every task finds its sources.

A small read-only file of the project that a node lacks becomes a config. For all other sources, the service
gets a constraint on `node.id` (bind_placement.py).
"""

from __future__ import annotations

import hashlib
import posixpath
import re
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

from swarmpy.features.stacks.plan.deploy.bind_placement import (
    Placement,
    ServiceBinds,
    checked_mounts,
    may_hold_data,
)
from swarmpy.features.stacks.plan.deploy.model import Bind, File, FileKind, OptionalKeys, Stack, Step, Survey
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.limits import MAX_FILE_BYTES
from swarmpy.model.specs import Mount, ServiceSpec, compact_json, parse_spec, service_view
from swarmpy.model.streams.bind_sources import Source
from swarmpy.state.cluster_state import ClusterState


@dataclass(frozen=True, slots=True)
class Resolution:
    """The stack as it is deployed, the directories to create, and the placements by service name."""

    stack: Stack
    directories: tuple[Step, ...] = ()
    placements: dict[str, Placement] = field(default_factory=dict)


def paths_to_inspect(stack: Stack) -> dict[str, bool]:
    """Return the sources that `resolve` needs in its survey, each with whether it needs details."""
    paths: dict[str, bool] = {}
    for text, _ in stack.services:
        for mount in checked_mounts(service_view(text)):
            bind = stack.binds.get(mount.source, Bind())
            paths[mount.source] = any(
                (paths.get(mount.source), bind.project_path, may_hold_data(mount, bind))
            )
    return paths


def resolve(state: ClusterState, stack: Stack, survey: Survey) -> Resolution:
    """Decide about the bind mounts of all services. Raises StackError."""
    sources = {node.id: dict(survey.sources.get(node.id, {})) for node in state.nodes}
    survey = replace(survey, sources=sources)
    homes = dict[str, str]()
    texts = {service_view(text).name: text for text, _ in stack.services}
    services = [
        ServiceBinds(state, view, stack.binds, survey, homes, stack.optional.get(view.name, OptionalKeys()))
        for view in map(service_view, texts.values())
        if any(mount.type == "bind" for mount in view.task_template.container.mounts)
    ]
    files: dict[str, File] = {}
    directories: list[Step] = []
    placements: dict[str, Placement] = {}
    for service in sorted(services, key=ServiceBinds.precedence):
        name = service.spec.name
        spec = parse_spec(texts[name])
        wanted = partial(_needs_shipping, service)
        notes = _ship_files(stack, service.mounts, wanted, spec["TaskTemplate"]["ContainerSpec"], files)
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
    resolved = replace(stack, services=specs, files=(*stack.files, *files.values()))
    return Resolution(resolved, tuple(directories), placements)


def ship(stack: Stack, wanted: Callable[[ServiceSpec, Mount, str], bool]) -> Stack:
    """Return the stack with the `wanted` files of the project as secrets and configs, whatever nodes have."""
    files: dict[str, File] = {}
    services = []
    for text, auth in stack.services:
        spec = parse_spec(text)
        view = service_view(text)
        if mounts := checked_mounts(view):
            _ship_files(stack, mounts, partial(wanted, view), spec["TaskTemplate"]["ContainerSpec"], files)
        services.append((compact_json(spec), auth))
    return replace(stack, services=tuple(services), files=(*stack.files, *files.values()))


def _ship_files(
    stack: Stack,
    mounts: list[Mount],
    wanted: Callable[[Mount, str], bool],
    container: dict[str, Any],
    files: dict[str, File],
) -> list[str]:
    """Move the `wanted` ones of `mounts` to secrets and configs, in `container` and `files`. Return notes."""
    notes = []
    for mount in list(mounts):
        bind = stack.binds.get(mount.source, Bind())
        # Anyone with API access can read a config, so a file that is private stays private.
        kind: FileKind = "config" if bind.mode & 0o004 else "secret"
        if not (mount.read_only and bind.project_path and 0 < len(bind.data) <= MAX_FILE_BYTES[kind]):
            continue
        name = _file_name(stack.name, bind.project_path)
        if not wanted(mount, name):
            continue
        mounts.remove(mount)
        container["Mounts"] = [item for item in container["Mounts"] if item.get("Target") != mount.target]
        target = {"Name": mount.target, "UID": str(bind.uid), "GID": str(bind.gid), "Mode": bind.mode & 0o777}
        container.setdefault(f"{kind.title()}s", []).append({"File": target, f"{kind.title()}Name": name})
        files[name] = (kind, compact_json({"Name": name, "Labels": {NAMESPACE_LABEL: stack.name}}), bind.data)
        notes.append(f"{bind.project_path} is sent to the nodes as {kind} {name}, in place of a bind mount")
    return notes


def _needs_shipping(service: ServiceBinds, mount: Mount, name: str) -> bool:
    """Return whether a node may lack the file. Once shipped it stays so, or losing a node would restart the
    service.
    """
    if service.old and any(file.name == name for file in service.old.view.task_template.container.files):
        return True
    return not service.nodes or any(
        found.kind != "file"
        if (found := service.source(key, mount))
        else not service.allowed_before(key, mount)
        for key in service.nodes
    )


def _file_name(stack: str, path: str) -> str:
    """Return a valid name that is the same in every checkout of the project."""
    digest = hashlib.sha256(f"{stack}/{path}".encode()).hexdigest()[:8]
    readable = re.sub(r"[^a-zA-Z0-9_.-]", "-", f"{stack}_{posixpath.basename(path)}")
    return f"{readable[:55]}-{digest}"
