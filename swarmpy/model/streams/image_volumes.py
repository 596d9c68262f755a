"""Volumes that only a task's image declares (`VOLUME`): the stream kind that asks a node for them.

The manager sends a `Request` as the stream's parameters and gets one `Reply`.
"""

from __future__ import annotations

import msgspec

LIST = "task.image-volumes"


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """Selects tasks by ID."""

    tasks: tuple[str, ...] = ()


class Reply(msgspec.Struct, frozen=True, kw_only=True):
    """The volumes' paths by task ID. A task whose container was not inspected is left out."""

    tasks: dict[str, tuple[str, ...]] = {}
    problem: str = ""


class ImageVolumes(msgspec.Struct, frozen=True):
    """The volumes' paths by task ID, and by node ID the reason why some or all of its tasks are left out."""

    paths: dict[str, tuple[str, ...]] = {}
    missing: dict[str, str] = {}
