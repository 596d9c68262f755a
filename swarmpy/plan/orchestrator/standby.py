"""Standby tasks: the old task of a routed service keeps running while its replacement is monitored.

It gets no traffic meanwhile (see `plan.network.tables.serving_tasks`), except for the assets of its version's
pages. If the replacement fails, the old task serves again at once, and a rollback has nothing to start.
"""

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, Task
from swarmpy.model.specs import SECOND, UpdateConfig

MAX_SUSPICION = 120 * SECOND
"""How long a standby task stays while the new version is suspected of failing (see `plan.traffic`)."""


def standby_until(service: Service, config: UpdateConfig, old: Task, successor: Task) -> int:
    """Return until when `old` stays beside its running successor (cluster time, ns), or 0."""
    if not service.view.routes or config.failure_action == "continue":
        return 0
    is_fallback = old.status.state is TaskState.RUNNING and old.created_at < successor.created_at
    return max(successor.state_since + config.monitor, _suspected_until(service)) if is_fallback else 0


def _suspected_until(service: Service) -> int:
    check = service.traffic_check
    if check is None or (check.spec_version, check.state) != (service.spec_version, "judging"):
        return 0
    return check.since + MAX_SUSPICION if check.reason else 0
