"""Replaces a bind mount with the project's own files, which travel with the release.

A small file becomes a config or a secret, and anything else a bundle (model/bundles.py).
"""

import hashlib
import posixpath
import re
from typing import Any

from msgspec.structs import replace

from swarmpy.features.stacks.plan.deploy.model import Bind, File, FileKind, StackError
from swarmpy.model import bundles, project_mounts
from swarmpy.model.errors import InvalidArgument
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.labels.volumes import DISPOSABLE_LABEL
from swarmpy.model.limits import MAX_FILE_BYTES
from swarmpy.model.objects import Service
from swarmpy.model.specs import ContainerSpec, compact_json
from swarmpy.model.storage import DEPENDENCY_FOLDERS


def is_small_file(bind: Bind) -> bool:
    """Return whether the source fits in one config or secret."""
    return 0 < len(bind.data) <= MAX_FILE_BYTES[_kind(bind)]


def was_delivered(stack: str, bind: Bind, container: ContainerSpec) -> bool:
    """Return whether a deployed container gets the source in either form."""
    names = (_name(stack, bind), f"{_bundle_name(stack, bind)}.0")
    return any(file.name in names for file in container.files)


def is_delivered(service: Service | None, target: str) -> bool:
    """Return whether a deployed service already gets a file or a folder at this path without a mount."""
    if service is None:
        return False
    container = service.view.task_template.container
    folders = project_mounts.parse(container.labels.get(project_mounts.LABEL, "{}")).bundles
    return posixpath.normpath(target) in folders or any(file.path == target for file in container.files)


class Delivery:
    """Edits the containers of one stack, and collects the secrets and configs that they then need."""

    def __init__(self, stack: str) -> None:
        self._stack = stack
        self._parts: dict[str, list[bytes]] = {}
        self.files: dict[str, File] = {}

    def replace_mount(self, spec: dict[str, Any], target: str, bind: Bind) -> str:
        """Edit a service's spec, and return a note that says what it gets. Raises StackError."""
        container = spec["TaskTemplate"]["ContainerSpec"]
        container["Mounts"] = [item for item in container["Mounts"] if item.get("Target") != target]
        if is_small_file(bind):
            name = _name(self._stack, bind)
            file = {"Name": target, "UID": str(bind.uid), "GID": str(bind.gid), "Mode": bind.mode & 0o777}
            self._attach(container, _kind(bind), name, bind.data, file)
            form = f"as {_kind(bind)} {name}"
        else:
            name = _bundle_name(self._stack, bind)
            try:
                self._add_bundle(container, posixpath.normpath(target), name, bind)
            except ValueError as error:
                message = f"cannot send {bind.project_path} to the nodes: {error}; copy it into the image"
                raise StackError("service", spec["Name"], InvalidArgument(message)) from None
            form = f"in the secrets {name}.*"
        shown = "the project's folder" if bind.project_path == "." else bind.project_path
        return f"{shown} is sent to the nodes {form}, in place of a bind mount"

    def _add_bundle(self, container: dict[str, Any], target: str, name: str, bind: Bind) -> None:
        """Pack a bound folder into parts, and attach them to the container.

        The parts are secrets because a folder often has a file that viewers must not read.
        """
        if name not in self._parts:
            self._parts[name] = bundles.pack(bind.entries)
        labels = container.setdefault("Labels", {})
        known = project_mounts.parse(labels.get(project_mounts.LABEL, "{}"))
        if name not in known.bundles.values():
            for index, part in enumerate(self._parts[name]):
                file = {"Name": f"{name}.{index}", "UID": "0", "GID": "0", "Mode": 0o400}
                self._attach(container, "secret", f"{name}.{index}", part, file)
        labels[project_mounts.LABEL] = replace(known, bundles=known.bundles | {target: name}).encode()
        _renew_build_output(container, target)

    def _attach(
        self, container: dict[str, Any], kind: FileKind, name: str, data: bytes, file: dict[str, Any]
    ) -> None:
        container.setdefault(f"{kind.title()}s", []).append({"File": file, f"{kind.title()}Name": name})
        spec = compact_json({"Name": name, "Labels": {NAMESPACE_LABEL: self._stack}})
        self.files[name] = (kind, spec, data)


def _renew_build_output(container: dict[str, Any], folder: str) -> None:
    """Give each task new anonymous volumes where those only let the image's packages show through `folder`.
    A kept one would hold the packages of the first release for good, and tie the service to its node.
    """
    for mount in container["Mounts"]:
        path = project_mounts.below(posixpath.normpath(mount.get("Target", "")), folder)
        is_anonymous = mount.get("Type", "volume") == "volume" and not mount.get("Source")
        if is_anonymous and posixpath.basename(path) in DEPENDENCY_FOLDERS:
            mount.setdefault("VolumeOptions", {}).setdefault("Labels", {})[DISPOSABLE_LABEL] = ""


def _kind(bind: Bind) -> FileKind:
    """Return whether to deliver a bound file as a config or a secret.

    Anyone with API access can read a config, so a file that is private stays private.
    """
    return "config" if bind.mode & 0o004 else "secret"


def _name(stack: str, bind: Bind, length: int = 55) -> str:
    """Return a valid name that is the same in every checkout of the project."""
    digest = hashlib.sha256(f"{stack}/{bind.project_path}".encode()).hexdigest()[:8]
    base = posixpath.basename(bind.project_path)
    readable = re.sub(r"[^a-zA-Z0-9_.-]", "-", f"{stack}_{'project' if base in ('.', '..') else base}")
    return f"{readable[:length]}-{digest}"


def _bundle_name(stack: str, bind: Bind) -> str:
    """Return the name of a folder's bundle, short enough for a part's number to be appended."""
    return _name(stack, bind, 51)
