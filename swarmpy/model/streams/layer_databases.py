"""The stream kind that asks a node for the SQLite databases that tasks have written outside their mounts."""

import msgspec

from swarmpy.model.calls import NodeCall


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """Selects tasks by ID."""

    tasks: tuple[str, ...] = ()


class Reply(msgspec.Struct, frozen=True, kw_only=True):
    """The databases' paths by task ID. A task whose container was not searched is left out."""

    tasks: dict[str, tuple[str, ...]] = {}


SEARCH = NodeCall("task.layer-databases", Request, Reply, timeout=30.0)
