"""The activity of the services that a migrating task depends on (see `plan.agent.tasks.migration`).

The leader reads it from their nodes, and sends it to the migrating task's node. None of it is stored.
"""

import msgspec

from swarmpy.model.calls import Done, NodeCall


class Activity(msgspec.Struct, frozen=True):
    """What a container's processes have used since its start."""

    cpu_seconds: float
    disk_bytes: int


class ActivityRequest(msgspec.Struct, frozen=True, kw_only=True):
    """Selects tasks by ID."""

    tasks: tuple[str, ...] = ()


class ActivityReply(msgspec.Struct, frozen=True, kw_only=True):
    """The totals by task ID. Tasks that cannot be read are left out."""

    tasks: dict[str, Activity] = {}


class DependenciesIdle(msgspec.Struct, frozen=True, kw_only=True):
    """By the ID of a migrating task, the seconds for which none of its dependencies has worked."""

    tasks: dict[str, float] = {}


READ = NodeCall("activity.read", ActivityRequest, ActivityReply, timeout=5.0)
TELL = NodeCall("activity.tell", DependenciesIdle, Done, timeout=5.0)
INTERVAL = 10.0
"""Seconds between the leader's rounds."""
