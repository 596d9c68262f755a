"""The mounts that the agent supplies to a task: secrets, configs, bundles and the API socket.

The files live in a tmpfs directory per task (`ports.TaskMounts`) and are bind-mounted one by one. None of
this appears in the stored spec.
"""

import posixpath
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from swarmpy.gotemplate.errors import TemplateError
from swarmpy.gotemplate.evaluator import Functions
from swarmpy.gotemplate.values import from_bytes
from swarmpy.model import project_mounts
from swarmpy.model.bundles import MAX_STORED_BYTES
from swarmpy.model.messages import Payload
from swarmpy.model.specs import ContainerSpec, FileReference
from swarmpy.plan import api_socket, template


@dataclass(frozen=True, slots=True)
class TaskFile:
    """A secret or config as the container sees it at `path`."""

    path: str
    data: bytes = field(repr=False)
    uid: int = 0
    gid: int = 0
    mode: int = 0o444


@dataclass(frozen=True, slots=True)
class TaskBundle:
    """A project's file or folder, which the container sees at `path`; see model/bundles.py."""

    path: str
    parts: tuple[bytes, ...] = field(repr=False)


@dataclass(frozen=True, slots=True)
class VolumeFolders:
    """The folders that a volume must have, and the owner of those that are new."""

    volume: str
    paths: tuple[str, ...] = ()
    uid: int = 0
    gid: int = 0
    placeholders: tuple[tuple[str, bytes], ...] = ()
    """The path and content of the files that a new volume starts with."""
    committed: tuple[bytes, ...] = field(default=(), repr=False)
    """The parts of a bundle whose files the volume has, except where a task has changed them."""


@dataclass(frozen=True, slots=True)
class DatabaseLink:
    """A link at `path` to a database file. `folders` has the owner and the file's folder in its volume."""

    path: str
    database: project_mounts.Database
    folders: VolumeFolders


@dataclass(frozen=True, slots=True)
class Mounts:
    """What one task needs. `api` is "cluster" or "read-only" if it gets an API socket."""

    files: tuple[TaskFile, ...] = ()
    api: str = ""
    api_targets: tuple[str, ...] = ()
    """The paths in the container whose bind mounts are redirected to that socket."""
    daemon_targets: tuple[str, ...] = ()
    """The paths in the container that bind the daemon's own socket.

    They get a socket that survives a restart of the daemon.
    """
    bundles: tuple[TaskBundle, ...] = ()
    mount_points: tuple[tuple[str, str], ...] = ()
    """Further paths that a bundle must have if they are within it, each with its bind source or ""."""
    folders: tuple[VolumeFolders, ...] = ()
    databases: tuple[DatabaseLink, ...] = ()

    def supplied(self, sources: MountSources) -> dict[str, str]:
        """Return the path on the node of each file and bundle, by its path in the container."""
        paths = [file.path for file in self.files] + [bundle.path for bundle in self.bundles]
        return dict(zip(paths, sources.files + sources.bundles, strict=True))


@dataclass(frozen=True, slots=True)
class MountSources:
    """The paths on the node that hold a task's Mounts."""

    files: tuple[str, ...] = ()
    api: str = ""
    daemon: str = ""
    bundles: tuple[str, ...] = ()


def build_mounts(
    spec: ContainerSpec,
    context: template.TemplateContext,
    payloads: Mapping[str, Payload],
    daemon_paths: Sequence[str] = (),
) -> Mounts | None:
    """Return the task's mounts, or None. Raises ValueError.

    `payloads` must hold all its files. `daemon_paths` are the paths of this node's API socket.
    """
    spec = template.expand_container(spec, context)
    access = api_socket.access_mode(spec)
    targets = tuple(mount.target for mount in spec.mounts if api_socket.is_docker_socket(mount))
    if access == api_socket.ENGINE:
        targets = ()
    daemon_targets = tuple(
        mount.target
        for mount in spec.mounts
        if api_socket.binds_any(mount, daemon_paths) and mount.target not in targets
    )
    project = project_mounts.from_labels(spec.labels)
    if not (spec.files or targets or daemon_targets or project.folders or project.databases):
        return None
    parts = {path: project_mounts.parts_of(spec, name) for path, name in project.bundles.items()}
    bundled = {part.path for found in parts.values() for part in found}
    files = tuple(
        TaskFile(
            file.path,
            _render_content(file, spec, context, payloads),
            int(file.target.uid or 0),
            int(file.target.gid or 0),
            file.target.mode,
        )
        for file in spec.files
        if file.path not in bundled
    )
    sent = _bundles(parts, payloads)
    return Mounts(
        files,
        access if targets else "",
        targets,
        daemon_targets,
        sent,
        _mount_points(spec) if parts else (),
        tuple(_volume_folders(spec, project, sent)),
        tuple(_database_links(spec, project)),
    )


def _bundles(
    parts: Mapping[str, list[FileReference]], payloads: Mapping[str, Payload]
) -> tuple[TaskBundle, ...]:
    bundles = tuple(
        TaskBundle(path, tuple(_payload_data(part, payloads) for part in found))
        for path, found in parts.items()
    )
    if sum(len(part) for bundle in bundles for part in bundle.parts) > MAX_STORED_BYTES:
        raise ValueError(f"it mounts over {MAX_STORED_BYTES >> 20} MiB of the project's files: mount fewer")
    return bundles


def _mount_points(spec: ContainerSpec) -> tuple[tuple[str, str], ...]:
    """Return the paths that the runtime creates in the container, each with its bind source or "".

    They include the working directory, which it creates if that is missing.
    """
    sources = {spec.dir: ""}
    sources |= {mount.target: mount.source if mount.type == "bind" else "" for mount in spec.mounts}
    return tuple((posixpath.normpath(path), source) for path, source in sources.items() if path)


def _volume_folders(
    spec: ContainerSpec, project: project_mounts.ProjectMounts, sent: Sequence[TaskBundle]
) -> Iterator[VolumeFolders]:
    """Yield the folders and files to create in the volumes that the container mounts, with their owner."""
    parts = {bundle.path: bundle.parts for bundle in sent}
    mounted = {mount.source for mount in spec.mounts if mount.type == "volume" and mount.source}
    for name, paths in project.folders.items():
        if name in mounted:
            placeholders = tuple(project.placeholders.get(name, {}).items())
            committed = parts.get(project_mounts.committed_target(name), ())
            yield VolumeFolders(name, paths, *_owner(spec), placeholders, committed)


def _database_links(spec: ContainerSpec, project: project_mounts.ProjectMounts) -> Iterator[DatabaseLink]:
    """Yield the links to the databases whose volumes the container mounts."""
    mounted = {mount.source for mount in spec.mounts if mount.type == "volume" and mount.source}
    for path, database in project.databases.items():
        if database.volume in mounted:
            folder = posixpath.dirname(database.path)
            folders = VolumeFolders(database.volume, (folder,) if folder else (), *_owner(spec))
            yield DatabaseLink(path, database, folders)


def _owner(spec: ContainerSpec) -> tuple[int, int]:
    """Return the container's UID and GID. A name counts as root, because only the image could resolve it."""
    user, _, group = spec.user.partition(":")
    uid, gid = (int(text) if text.isdecimal() and len(text) < 10 else 0 for text in (user, group))
    return uid, gid


def with_mounts(config: Mapping[str, Any], mounts: Mounts, sources: MountSources) -> dict[str, Any]:
    """Return the create request with the files added and the API sockets redirected."""
    # With slave propagation, a restarted daemon can mount its new socket into the running container.
    redirected = {
        target: {"Source": source, "BindOptions": {"Propagation": "rslave"}}
        for source, targets in ((sources.api, mounts.api_targets), (sources.daemon, mounts.daemon_targets))
        for target in targets
    }
    host = config["HostConfig"]
    existing = [item | redirected.get(item["Target"], {}) for item in host.get("Mounts", ())]
    files = [
        {"Type": "bind", "Source": source, "Target": path, "ReadOnly": True}
        for path, source in mounts.supplied(sources).items()
    ]
    return {**config, "HostConfig": {**host, "Mounts": [*existing, *files]}}


def _payload_data(reference: FileReference, payloads: Mapping[str, Payload]) -> bytes:
    data = payloads[reference.id].data
    if data is None:
        raise ValueError(f"{reference.kind} {reference.name} was removed before the task started")
    return data


def _render_content(
    reference: FileReference,
    spec: ContainerSpec,
    context: template.TemplateContext,
    payloads: Mapping[str, Payload],
) -> bytes:
    data = _payload_data(reference, payloads)
    if not payloads[reference.id].templated:
        return data
    try:
        return template.expand_file(data, context, _template_functions(spec, payloads, from_bytes(data)))
    except TemplateError as error:
        # The reason quotes the template, which for a secret must not reach the task's error.
        reason = "invalid template" if reference.kind == "secret" else error.reason
        raise ValueError(
            f"cannot expand the template of {reference.kind} {reference.name}, line {error.line}: {reason}"
        ) from None


def _template_functions(spec: ContainerSpec, payloads: Mapping[str, Payload], source: str) -> Functions:
    """Return Swarm's template functions for secrets and configs. `source` is the calling template's text."""
    references = {(file.kind, file.target.name): file for file in reversed(spec.files)}

    def file(kind: str) -> Callable[[str], str]:
        def read(target: str) -> str:
            if (kind, target) not in references:
                # A computed target could be the value of a secret.
                shown = f"the target {target[:64]!r}" if f'"{target}"' in source else "that target"
                raise TemplateError(f"the service has no {kind} with {shown}")
            try:
                return from_bytes(_payload_data(references[kind, target], payloads))
            except ValueError as error:
                raise TemplateError(str(error)) from None

        return read

    def function(name: str, read: Callable[[str], str]) -> Callable[..., str]:
        def call(*values: Any) -> str:
            if len(values) != 1 or not isinstance(values[0], str):
                raise TemplateError(f"{name} takes one string")
            return read(values[0])

        return call

    env = dict(entry.partition("=")[::2] for entry in spec.env)
    readers = {"secret": file("secret"), "config": file("config"), "env": lambda name: env.get(name, "")}
    return {name: function(name, read) for name, read in readers.items()}
