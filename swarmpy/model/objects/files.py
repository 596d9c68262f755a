"""Secrets and configs."""

from swarmpy.model.objects.base import Object
from swarmpy.model.specs import FileSpec, file_view


class StoredFile(Object, frozen=True, kw_only=True):
    """One revision of a secret or config. Its content never changes: new content is a new object with the
    same name, a new ID and the next revision, so that a rollback finds the old content under the old ID."""

    name: str = ""
    spec: str = "{}"
    data: bytes = b""
    revision: int = 0

    def __repr__(self) -> str:
        return f"{type(self).__name__}(id={self.id!r}, name={self.name!r}, revision={self.revision})"

    @property
    def view(self) -> FileSpec:
        """Typed view of the spec, without the data."""
        return file_view(self.spec)


class Secret(StoredFile, frozen=True, kw_only=True, tag="secret"):
    """A secret. Its data leaves the managers only for nodes whose tasks use it."""


class Config(StoredFile, frozen=True, kw_only=True, tag="config"):
    """A config. The API returns its data."""
