"""How far a release has been rolled out, as far as that excuses a routed service's failures."""

from __future__ import annotations

from collections.abc import Iterator

from swarmpy.model.kinds import SERVICE
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Release, Service, Task
from swarmpy.model.specs import SECOND
from swarmpy.plan.agent.tasks import readiness
from swarmpy.plan.lookup.needs import MAX_START, declared_behind, is_restart, serves_routes
from swarmpy.plan.lookup.stacks import owned
from swarmpy.plan.orchestrator.update_failures import foreign_data, is_updating
from swarmpy.state.cluster_state import ClusterState

UNSEEN_START = 60 * SECOND
"""The time for a start whose end does not show in the task's state."""


class Rollout:
    """A release at one moment."""

    def __init__(self, now: int, state: ClusterState, release: Release) -> None:
        self.now = now
        self.state = state
        self.release = release
        self._services = [one for one in owned(state, SERVICE, release.stack) if one.runs is None]
        self._changed: list[Service] = [one for one in self._services if one.name in release.changed]

    @property
    def is_updating(self) -> bool:
        """Whether one of its services is being updated or rolled back."""
        return any(map(is_updating, self._changed))

    @property
    def is_suspended(self) -> bool:
        """Whether a part of it waits for a canary, or has been paused by a user. That can take days."""
        return any(one.active_canary or (one.update and one.update.by_user) for one in self._changed)

    def is_judged_by(self, routed: Service) -> bool:
        """Return whether the service's failures count, which they do not if the user has asked for them."""
        if not serves_routes(routed):
            return False
        config = routed.view.update
        if routed in self._changed and (config.failure_action == "continue" or config.max_failure_ratio):
            return False
        return not any(one.view.is_scaled_to_zero for one in self._changed_parts(routed))

    def _changed_parts(self, routed: Service) -> list[Service]:
        return [one for one in (routed, *declared_behind(self.state, routed)) if one in self._changed]

    def new_tasks(self, routed: Service) -> Iterator[Task]:
        """Yield the other services' live tasks that are as new as the release, except for restarts."""
        for service in (one for one in self._services if one.id != routed.id):
            for task in self.state.tasks_of(service.id):
                is_new = task.created_at >= self.release.created_at and task.desired <= TaskState.RUNNING
                if is_new and not task.one_off and not is_restart(self.state, task):
                    yield task

    def is_in_transition(self, routed: Service) -> bool:
        """Return whether the service may fail for now: something that it may need starts or has yet to."""
        if self.release.steps or (self.release.state == "running" and any(one.held for one in self._changed)):
            return True
        return any(map(self._is_starting, self.new_tasks(routed)))

    def _is_starting(self, task: Task) -> bool:
        if task.service_name not in self.release.changed and self.now >= task.created_at + MAX_START:
            return False
        return task.status.state < (TaskState.COMPLETE if task.job else TaskState.RUNNING)

    def warm_up(self, routed: Service) -> int:
        """Return for how long any failure is taken for a slow start, once the new tasks run.

        A database listens while it recovers. A service that is not behind the route runs before it listens,
        and is the only suspect if nothing else has changed.
        """
        servers = [one for one in self._changed if not one.view.is_job]
        labels = (one.view.labels.get(readiness.LABEL, "") for one in (routed, *servers))
        asked = max(int((readiness.parse_wait(text) or 0) * SECOND) for text in labels)
        has_database = any(foreign_data(self.state, one) for one in servers)
        if has_database or (servers and not self._changed_parts(routed)):
            return max(asked, UNSEEN_START)
        return asked
