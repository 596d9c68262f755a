"""Volumes that only a task's image declares (`VOLUME`): the stream kind that asks a node for them."""

import msgspec

from swarmpy.model.calls import NodeCall


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """Selects tasks by ID."""

    tasks: tuple[str, ...] = ()


class Reply(msgspec.Struct, frozen=True, kw_only=True):
    """The volumes' paths by task ID. A task whose container was not inspected is left out."""

    tasks: dict[str, tuple[str, ...]] = {}
    problem: str = ""


LIST = NodeCall("task.image-volumes", Request, Reply, timeout=15.0)
DATABASES = NodeCall("task.layer-databases", Request, Reply, timeout=10.0)
"""Asks instead for the SQLite databases that the tasks have written outside their mounts."""


class ImageVolumes(msgspec.Struct, frozen=True):
    """The volumes' paths by task ID, and by node ID the reason why some or all of its tasks are left out."""

    paths: dict[str, tuple[str, ...]] = {}
    missing: dict[str, str] = {}
