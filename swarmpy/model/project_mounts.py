"""The container label that says what a deployment has made of a project's relative bind sources."""

import posixpath
from collections.abc import Mapping
from typing import Annotated

import msgspec

from swarmpy.model import decoding
from swarmpy.model.bundles import PART_COUNTS, is_plain_path
from swarmpy.model.specs import ContainerSpec, FileReference

LABEL = "io.swarmpy.project-mounts"
MAX_BUNDLES = 100


class Database(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A database file in a volume. The container has a symbolic link to it in place of a mount.

    SQLite follows the link, and so keeps its journal in the volume. Beside a mounted file, it would be lost.
    """

    volume: str
    path: str
    """The database's path within the volume."""

    @property
    def mount_target(self) -> str:
        """Where the container mounts the volume."""
        return f"/.swarmpy/volumes/{self.volume}"

    @property
    def seed_target(self) -> str:
        """Where the container has the committed file, if any, that a new volume starts with."""
        return f"/.swarmpy/committed/{self.volume}"


class ProjectMounts(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """The label's value, as JSON."""

    bundles: Annotated[dict[str, str], msgspec.Meta(max_length=MAX_BUNDLES)] = {}
    """By path in the container, the NAME of a bundle. Its parts are the secrets with the targets NAME.N."""
    folders: dict[str, tuple[str, ...]] = {}
    """By name of a mounted volume, the folders that it has when the task starts."""
    placeholders: dict[str, dict[str, bytes]] = {}
    """For a volume in `folders`, the files that it gets while it is new, with their content by path.
    Deployments only keep existing entries, and add none: committed files are a bundle at `committed_target`
    instead.
    """
    databases: Annotated[dict[str, Database], msgspec.Meta(max_length=MAX_BUNDLES)] = {}
    """By the path of its link in the container."""

    def encode(self) -> str:
        """Return the label's value."""
        return msgspec.json.encode(self, order="deterministic").decode()


def committed_target(volume: str) -> str:
    """Return where a container has the committed files of a folder's volume, which its node copies there."""
    return f"/.swarmpy/folders/{volume}"


def parse(text: str) -> ProjectMounts:
    """Parse the label's value. Raises ValueError."""
    try:
        found = decoding.from_json(text, ProjectMounts)
    except msgspec.DecodeError as error:
        raise ValueError(str(error)[:200]) from None
    for target in (*found.bundles, *found.databases):
        if not target.startswith("/") or not is_plain_path(target[1:]):
            raise ValueError(f"{target[:200]!r} is no absolute path below /")
    if not all(is_plain_path(path) for paths in found.folders.values() for path in paths):
        raise ValueError("a folder is not within its volume")
    files = [path for by_path in found.placeholders.values() for path in by_path]
    files += (database.path for database in found.databases.values())
    if not all(map(is_plain_path, files)):
        raise ValueError("a file is not within its volume")
    return found


def from_labels(labels: Mapping[str, str]) -> ProjectMounts:
    """Return a container's value. An invalid one, which an older version may have stored, counts as empty."""
    try:
        return parse(labels.get(LABEL, "{}"))
    except ValueError:
        return ProjectMounts()


def parts_of(container: ContainerSpec, bundle: str) -> list[FileReference]:
    """Return the secrets that hold a bundle."""
    return [secret for secret in container.secrets if secret.target.name.rpartition(".")[0] == bundle]


def check(container: ContainerSpec) -> None:
    """Check the label against the rest of the container. Raises ValueError."""
    taken = {posixpath.normpath(mount.target) for mount in container.mounts}
    taken.update(file.path for file in container.files)
    for target, bundle in parse(container.labels.get(LABEL, "{}")).bundles.items():
        if target in taken:
            raise ValueError(f"the project's files and another mount have the target {target[:200]}")
        names = {part.target.name for part in parts_of(container, bundle)}
        if len(names) not in PART_COUNTS or names != {f"{bundle}.{index}" for index in range(len(names))}:
            raise ValueError(f"a secret with the project's files for {target[:200]} is missing")


def below(path: str, folder: str) -> str:
    """Return `path` relative to `folder`, or "" if it is not below that. The folder "." has all others."""
    if folder == ".":
        return "" if path == "." else path
    return path.removeprefix(f"{folder}/") if path.startswith(f"{folder}/") else ""
