"""How far a release has been rolled out, and how much time its new tasks get to serve."""

from swarmpy.model.objects import Release, Service
from swarmpy.model.specs import SECOND
from swarmpy.plan.agent.tasks import readiness
from swarmpy.plan.lookup import needs
from swarmpy.plan.network.gaps import successions
from swarmpy.plan.orchestrator.completion import rollback_repeats_work
from swarmpy.plan.orchestrator.probes import serving_tasks
from swarmpy.plan.orchestrator.update_failures import foreign_data, is_updating
from swarmpy.plan.releases import history
from swarmpy.state.cluster_state import ClusterState

UNSEEN_START = 60 * SECOND
"""The time for a start whose end does not show in the task's state."""
MIN_ANSWER_WAIT, MAX_ANSWER_WAIT = 90 * SECOND, int(readiness.ROUTE_WAIT * SECOND)
ANSWER_FACTOR = 4
"""A version that listens gets this many times as long to answer as the earlier ones needed."""


class Rollout:
    """A release at one moment."""

    def __init__(self, now: int, state: ClusterState, release: Release) -> None:
        self._now = now
        self._state = state
        self._release = release
        self._changed = [one for one in map(state.service_named, release.changed) if one and one.runs is None]
        self._servers = [one for one in self._changed if not one.view.is_job]
        self.is_updating = any(map(is_updating, self._changed))
        self.is_suspended = any(
            one.active_canary or (one.update and one.update.by_user) for one in self._changed
        )
        """Whether a part of it waits for a canary, or has been paused by a user. That can take days."""

    def is_judged_by(self, routed: Service) -> bool:
        """Return whether the service's failures count, which they do not if the user has asked for them."""
        config = routed.view.update
        if routed in self._changed and (config.failure_action == "continue" or config.max_failure_ratio):
            return False
        is_stopped = any(one.view.is_scaled_to_zero for one in self._changed_parts(routed))
        return needs.serves_routes(routed) and not is_stopped

    def _changed_parts(self, routed: Service) -> list[Service]:
        return [one for one in (routed, *needs.declared_behind(self._state, routed)) if one in self._changed]

    def started_at(self, routed: Service) -> int:
        """Return since when all that the service may need has been running, or the time now if it is not."""
        tasks = (task for one in self._servers for task in self._state.tasks_of(one.id))
        has_worker = any(needs.awaits_worker(self._state, task, [routed]) for task in tasks)
        awaited = self._changed_parts(routed) if has_worker else self._changed  # the rest may wait for it
        if self._release.steps or (self._release.state == "running" and any(one.held for one in awaited)):
            return self._now
        return needs.neighbours_started_at(self._now, self._state, routed, self._release)

    def warm_up(self, routed: Service) -> int:
        """Return for how long any failure is taken for a slow start, once the new tasks run.

        A database listens while it recovers. A service that is not behind the route runs before it listens,
        and is the only suspect if nothing else has changed.
        """
        labels = (one.view.labels.get(readiness.LABEL, "") for one in (routed, *self._servers))
        asked = max(int((readiness.parse_wait(text) or 0) * SECOND) for text in labels)
        if self._has_database() or (self._servers and not self._changed_parts(routed)):
            return max(asked, UNSEEN_START)
        return asked

    def _has_database(self) -> bool:
        return any(foreign_data(self._state, one) for one in self._servers)

    def answer_wait(self, routed: Service) -> int:
        """Return for how long the routes may be unavailable, once the new tasks run.

        It is the maximum while a migration may be under way: in a database, in a service that runs to
        completion, or in a task that was not seen to listen.
        """
        backends = [one for one in self._changed_parts(routed) if one is not routed and one in self._servers]
        runs_once = (one for one in self._servers if rollback_repeats_work(self._state, one))
        may_migrate = self._has_database() or any(serving_tasks(self._state, one) for one in runs_once)
        if may_migrate or not backends or not all(map(self._listens_as_before, backends)):
            return MAX_ANSWER_WAIT
        needed = max(map(self._earlier_time_to_answer, backends))
        return min(max(MIN_ANSWER_WAIT, ANSWER_FACTOR * needed), MAX_ANSWER_WAIT)

    def _listens_as_before(self, service: Service) -> bool:
        """Return whether its new tasks were awaited until they listened, and that wait did not time out."""
        pairs = successions(self._state, service)
        return bool(pairs) and all(
            old.status.listeners is not None and new.state_since < new.created_at + MAX_ANSWER_WAIT
            for old, new in pairs
            if new.created_at >= self._release.created_at
        )

    def _earlier_time_to_answer(self, service: Service) -> int:
        """Return the longest time on record. A first deployment has none, so its whole duration stands in."""
        releases = history.releases_of(self._state, self._release.stack)
        earlier = [one for one in releases if one.state == "succeeded" and service.name in one.changed]
        checks = (one.route_check for one in earlier if one.route_check)
        recorded = [check.answered_after for check in checks if check.answered_after is not None]
        durations = [one.ended_at - one.applied_at for one in earlier if not one.restores]
        return max(recorded or durations[-1:], default=MAX_ANSWER_WAIT)
