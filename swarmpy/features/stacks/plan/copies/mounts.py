"""Gives a clone its own volumes, in place of every mount that it would share with its source.

A volume must get the same name from the source's specs as from its Compose file. Otherwise a deployment would
stop using the copied data.
"""

import posixpath
import re
from collections.abc import Iterable, Iterator
from zlib import crc32

from msgspec.structs import replace

from swarmpy.features.stacks.plan.copies import limits
from swarmpy.features.stacks.plan.copies.references import Json
from swarmpy.model import project_mounts, storage
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.objects import Clone
from swarmpy.model.project_mounts import below
from swarmpy.model.specs import Mount, ServiceSpec
from swarmpy.plan.api_socket import is_docker_socket
from swarmpy.plan.volumes.mounts import requested_volume
from swarmpy.state.cluster_state import ClusterState

MAX_NAME = 63
"""The longest name of a network. A secret's or config's may have one more character."""
_FOLDER_KINDS = ("bind.", "path.")
"""The name prefixes, after the stack's name, of volumes that replace a node's folder or a repository's."""


def own_name(clone: Clone, name: str, limit: int = 0) -> str:
    """Return the clone's name for a volume, network, secret or config."""
    if name.startswith(f"{clone.id}_"):
        return name
    for stack in sorted((clone.source, clone.id), key=len, reverse=True):
        if name.startswith((f"{stack}_", f"{stack}-")):
            name = name[len(stack) + 1 :]
            break
    name = f"{clone.id}_{name}"
    return name if not limit or len(name) <= limit else f"{name[: limit - 9]}-{_checksum(name)}"


def _checksum(text: str) -> str:
    return f"{crc32(text.encode(errors='replace')):08x}"


class OwnVolumes:
    """Chooses the clone's volumes for all services together, because they must agree on each folder."""

    def __init__(self, state: ClusterState, clone: Clone, specs: Iterable[ServiceSpec]) -> None:
        self._clone = clone
        specs = list(specs)
        self._written = limits.written_paths([*specs, *limits.source_specs(state, clone)])
        self._known: dict[str, str] = {}
        """By a mount's source in the files, the clone's volume that replaces it."""
        for spec in specs:
            for mount in spec.task_template.container.mounts:
                if path := storage.bound_path(requested_volume(mount).options):
                    self._known.setdefault(path, own_name(clone, mount.source))
            self._known |= self._in_use(state, spec)

    def _in_use(self, state: ClusterState, spec: ServiceSpec) -> Iterator[tuple[str, str]]:
        """Yield each folder of the spec with the volume that the deployed service already has at its target.

        A project's folder thus keeps its volume when it is deployed from another path, or from a repository.
        """
        service = state.service_named(spec.name)
        deployed = service.requested.view.task_template.container.mounts if service else ()
        volumes = {one.target: one.source for one in deployed if self._is_folder(one.source)}
        for mount in spec.task_template.container.mounts:
            volume = volumes.get(mount.target, "")
            if volume and mount.type == "bind" and posixpath.normpath(mount.source) in self._written:
                yield posixpath.normpath(mount.source), volume
            elif volume.startswith(f"{self._clone.id}_bind.") and self._is_folder(mount.source):
                yield mount.source, volume

    def _is_folder(self, name: str) -> bool:
        return name.startswith(tuple(f"{self._clone.id}_{kind}" for kind in _FOLDER_KINDS))

    def of_volume(self, name: str) -> str:
        """Return the volume that takes the place of a named one."""
        return self._known.get(name) or own_name(self._clone, name)

    def of_folder(self, path: str) -> str:
        """Return the volume that takes the place of a node's folder."""
        readable = re.sub(r"[^a-zA-Z0-9_]+", "-", posixpath.basename(path))[:40]
        return self._known.get(path) or f"{self._clone.id}_bind.{readable}-{_checksum(path)}"

    def rewrite(self, container: Json, mounts: Iterable[Mount]) -> Iterator[str]:
        """Change a container in place, and yield a note on each mount that would have been shared."""
        source = self._clone.source
        for mount, raw in zip(mounts, container.get("Mounts") or (), strict=True):
            if mount.type == "bind":
                self._replace_bind(mount, raw)
            elif mount.type != "tmpfs":
                self._make_own(raw, mount.source and self.of_volume(mount.source))
            if raw.get("Source", "") != mount.source and not mount.source.startswith(f"{source}_"):
                yield f"{mount.target} is the clone's own volume {raw['Source']}, in place of {mount.source}"
        self._rename_in_project(container)

    def _replace_bind(self, mount: Mount, raw: Json) -> None:
        """Replace a bind mount of data with one of the clone's volumes.

        Any other bind mount is made read-only, and `limits` decides whether it may stay.
        """
        path = posixpath.normpath(mount.source)
        outer = max((other for other in self._written if below(path, other)), key=len, default="")
        is_folder = mount.may_store_data or path in self._written
        if is_docker_socket(mount) or path.endswith(".sock") or not (is_folder or outer):
            raw["ReadOnly"] = True
            return
        raw.pop("BindOptions", None)
        raw["Type"] = "volume"
        raw["VolumeOptions"] = {"NoCopy": True}  # a bind mount hides the image's files
        if not is_folder:
            raw["VolumeOptions"]["Subpath"] = below(path, outer)
        self._make_own(raw, self.of_folder(path if is_folder else outer))

    def _make_own(self, raw: Json, name: str) -> None:
        options = raw.get("VolumeOptions") or {}
        options.pop("DriverConfig", None)
        labels = options.get("Labels") or {}
        if name or NAMESPACE_LABEL in labels:
            options["Labels"] = labels | {NAMESPACE_LABEL: self._clone.id}
            raw["VolumeOptions"] = options
        if name:
            raw["Source"] = name

    def _rename_in_project(self, container: Json) -> None:
        """Rename the volumes in the label about a project's folders, and in the paths of its databases."""
        labels = container.get("Labels") or {}
        old = project_mounts.from_labels(labels)
        databases = {}
        target = project_mounts.committed_target
        paths = {target(name): target(self.of_volume(name)) for name in old.folders}
        for link, database in old.databases.items():
            databases[link] = replace(database, volume=self.of_volume(database.volume))
            paths[database.mount_target] = databases[link].mount_target
            paths[database.seed_target] = databases[link].seed_target
        new = replace(
            old,
            folders={self.of_volume(name): one for name, one in old.folders.items()},
            placeholders={self.of_volume(name): one for name, one in old.placeholders.items()},
            databases=databases,
            bundles={paths.get(path, path): name for path, name in old.bundles.items()},
        )
        if new == old:
            return
        labels[project_mounts.LABEL] = new.encode()
        for mount in container.get("Mounts") or ():
            mount["Target"] = paths.get(mount["Target"], mount["Target"])
        for reference in (*(container.get("Secrets") or ()), *(container.get("Configs") or ())):
            if (file := reference.get("File")) and file.get("Name") in paths:
                file["Name"] = paths[file["Name"]]
