"""Writing a stack's history: beginning and ending releases, and storing their specs."""

from collections.abc import Iterable

from msgspec.structs import replace

from swarmpy.features.stacks.plan.releases import held, progress, retention, run_once, undo
from swarmpy.features.stacks.plan.releases.steps import MAX_BYTES
from swarmpy.features.stacks.plan.settings import stored
from swarmpy.model.ids import derive_id
from swarmpy.model.kinds import NETWORK
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Release, ReleaseSpec
from swarmpy.model.objects.releases import STANDALONE
from swarmpy.plan.diagnostics import earlier_failures, failing_sites, release_outcome
from swarmpy.plan.lookup.stacks import owned
from swarmpy.plan.releases import history, specs
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState

MAX_REASON_LENGTH = 500


class Ledger:
    """Collects `changes`, and keeps `state` as it is after them."""

    def __init__(self, now: int, state: ClusterState) -> None:
        self.now = now
        self.state = state
        self.changes: list[Change] = []

    def apply(self, changes: Iterable[Change]) -> None:
        """Add changes."""
        if added := list(changes):
            self.changes += added
            self.state = self.state.with_changes(added, at=self.now)

    def put(self, release: Release) -> Release:
        """Store a release, and return it."""
        self.apply([Put(release, f"release {release.number} {release.state}")])
        return release

    def new_id(self, stack: str, number: int) -> str:
        """Return the ID for a release that no client has named."""
        return derive_id(str(self.state.version), stack, str(number))

    def close_latest(self, stack: str) -> int:
        """End the current release before the stack changes, and return the number that the next one follows.

        A stack without history is recorded as it is. A failed release whose services have recovered since
        counts as successful, unless they recovered by a rollback.
        """
        if stack not in self.state.stack_settings and not stack.startswith(STANDALONE):
            # Store the stack's settings first, so that its routes' protections outlast the change.
            self.apply(stored.put(self.state, stored.of(self.state, stack)))
        if (last := history.latest(self.state, stack)) is None:
            number = history.first_number(self.state, stack)
            if not (found := self.stack_specs(stack)):
                return number - 1
            first = Release(id=self.new_id(stack, number), stack=stack, number=number, source="existing")
            last = self.store_specs(replace(first, applied_at=self.now), found)
        if (finished := run_once.finished_services(self.state, last)) is not None:
            last = self.put(replace(last, finished=finished))
        waiting, changes = held.survey(self.state, last)
        if waiting:
            self.apply(changes)
            last = self.put(replace(last, held=waiting))
        if last.site_failure and failing_sites.has_recovered(self.state, last):
            last = self.put(replace(last, site_failure=""))
        may_recover = last.state == "failed" and last.specs and release_outcome.is_in_effect(self.state, last)
        if last.state == "running" or may_recover:
            verdict = release_outcome.judge(self.now, self.state, last)
            if last.state == "running" and (workers := progress.awaited_workers(self.now, self.state, last)):
                reason = f"at the next change, {', '.join(workers)} still waited for an old task to stop"
                self.end(last, release_outcome.Verdict("succeeded", reason))
            elif verdict.state == "running" and last.state == "running":
                reason = "the stack changed again before it had converged"
                self.put(replace(last, state="superseded", reason=reason, ended_at=self.now))
            elif verdict.state == "succeeded" or last.state == "running":
                self.end(last, verdict)
        self._cancel_route_check(last.id)
        return last.number

    def _cancel_route_check(self, release_id: str) -> None:
        """Stop judging a release's routes, because their answers will now reflect the stack's next change."""
        release = self.state.releases.get(release_id)
        if release is not None and release.route_check is not None and release.awaits_verdict:
            self.put(replace(release, route_check=replace(release.route_check, state="cancelled", reason="")))

    def with_earlier_failures(self, release: Release) -> Release:
        """Return a new release with a record of the services that are already failing."""
        failing = earlier_failures.survey(self.now, self.state, release)
        failing = tuple(sorted({*failing, *run_once.left_failing(self.now, self.state, release)}))
        return replace(release, already_failing=failing)

    def end(self, release: Release, verdict: release_outcome.Verdict) -> Release:
        """Record how a release ended."""
        reason = verdict.text[:MAX_REASON_LENGTH]
        if verdict.state == "failed" and (advice := undo.advice(self.state, release)):
            reason += f"; {advice}"
        ended = replace(release, state=verdict.state, reason=reason, failed=verdict.failed)
        if verdict.state == "failed":
            ended = replace(ended, started_nothing=not self._may_have_started(release))
        else:
            ended = replace(ended, site_failure=failing_sites.of_release(self.state, release))
        ended = self.put(replace(ended, steps=b"", ended_at=self.now))
        if retention.is_empty(self.state, ended):
            self._expire(release.stack, set())
        return ended

    def _may_have_started(self, release: Release) -> bool:
        """Return whether a node has been told to run one of the release's tasks, and has not rejected it."""
        return any(
            task.created_at >= release.created_at
            and task.desired >= TaskState.RUNNING
            and task.status.state not in (TaskState.NEW, TaskState.PENDING, TaskState.REJECTED)
            for service in filter(None, map(self.state.service_named, release.changed))
            for task in self.state.tasks_of(service.id)
        )

    def stack_specs(self, stack: str) -> list[ReleaseSpec]:
        """Return the present specs of the stack's services, and of its networks if it has services."""
        found = [
            specs.of_service(self.state, one) for one in self.state.services if history.stack_of(one) == stack
        ]
        networks = owned(self.state, NETWORK, stack) if found else []
        return found + [specs.of_network(stack, item) for item in networks]

    def store_specs(self, release: Release, found: list[ReleaseSpec]) -> Release:
        """Store the release with these specs, and delete what is no longer kept."""
        if sum(len(spec.data) + len(spec.auth) for spec in found) > MAX_BYTES:
            found = []
        known = self.state.release_specs
        self.apply(
            Put(spec, "release") for spec in found if spec.id not in known or known[spec.id].auth != spec.auth
        )
        keys = tuple(sorted(spec.id for spec in found))
        result = self.put(replace(release, specs=keys, settings=self.state.stack_settings.get(release.stack)))
        self._expire(release.stack, set(release.specs))
        return result

    def _expire(self, stack: str, unused: set[str]) -> None:
        self.apply(history.drop(self.state, stack, retention.expired(self.state, stack), unused))
