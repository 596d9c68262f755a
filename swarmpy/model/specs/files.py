"""Specs of secrets and configs, and the references by which a container mounts them as files."""

import posixpath
from typing import Any, ClassVar

import msgspec

from swarmpy.model.specs.base import Spec, UInt32, view


class Driver(Spec, frozen=True):
    """A named driver and its options."""

    name: str = ""
    options: dict[str, str] = {}


class FileSpec(Spec, frozen=True):
    """A SecretSpec or ConfigSpec. `data` is part of requests only: it is stored beside the spec."""

    name: str = ""
    labels: dict[str, str] = {}
    data: bytes = b""
    driver: Driver | None = None
    templating: Driver | None = None

    @property
    def templated(self) -> bool:
        """Whether the content is a Go template that is expanded for each task."""
        return self.templating is not None and bool(self.templating.name)


class FileTarget(Spec, frozen=True):
    """The path, owner and permissions of the file in the container."""

    name: str = ""
    uid: str = msgspec.field(default="0", name="UID")
    gid: str = msgspec.field(default="0", name="GID")
    mode: UInt32 = 0o444


class FileReference(Spec, frozen=True):
    """A container's use of a secret or config."""

    kind: ClassVar[str]
    directory: ClassVar[str]
    """Where a relative target is placed."""

    id: str = ""
    name: str = ""
    file: FileTarget | None = None

    @property
    def target(self) -> FileTarget:
        """The file's name, owner and mode in the container, or the defaults if the spec has none."""
        return self.file or FileTarget()

    @property
    def path(self) -> str:
        """The file's absolute path in the container."""
        return posixpath.normpath("/" + posixpath.join(self.directory, self.target.name).lstrip("/"))


class SecretFile(FileReference, frozen=True):
    """An entry of ContainerSpec.Secrets."""

    kind: ClassVar[str] = "secret"
    directory: ClassVar[str] = "/run/secrets"

    id: str = msgspec.field(default="", name="SecretID")
    name: str = msgspec.field(default="", name="SecretName")


class ConfigFile(FileReference, frozen=True):
    """An entry of ContainerSpec.Configs. `runtime` marks a Windows credential spec."""

    kind: ClassVar[str] = "config"
    directory: ClassVar[str] = "/"

    id: str = msgspec.field(default="", name="ConfigID")
    name: str = msgspec.field(default="", name="ConfigName")
    runtime: dict[str, Any] | None = None


def file_view(text: str) -> FileSpec:
    """Return the typed view of a secret or config spec."""
    return view(FileSpec, text)
