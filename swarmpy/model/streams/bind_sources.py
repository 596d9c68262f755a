"""Sources of bind mounts: the stream kinds that inspect paths on a node and create directories there."""

from typing import Literal

import msgspec

from swarmpy.model.calls import NodeCall


class Source(msgspec.Struct, frozen=True, kw_only=True):
    """What a node has at a path. `empty`, `shared` and `digest` are set only if details were requested."""

    kind: Literal["missing", "file", "directory", "other"] = "missing"
    empty: bool = False
    shared: bool = False
    """Whether it is on a network file system."""
    digest: str = ""
    """The SHA-256 of a small file. For a large file or a directory, a hash that tells copies apart."""

    @property
    def exists(self) -> bool:
        """Whether the Engine could mount the source."""
        return self.kind != "missing"


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """Absolute paths, each with whether details are wanted."""

    paths: dict[str, bool] = {}


class Reply(msgspec.Struct, frozen=True, kw_only=True):
    """The sources by path. One that could not be read is left out, and `problem` says why."""

    sources: dict[str, Source] = {}
    problem: str = ""


INSPECT = NodeCall("bind.inspect", Request, Reply, timeout=20.0)
CREATE = NodeCall("bind.create", Request, Reply, timeout=20.0)
