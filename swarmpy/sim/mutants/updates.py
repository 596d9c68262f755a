"""Planted bugs in updates, rollbacks and the event stream."""

import asyncio
from collections.abc import Iterator
from typing import Any

from msgspec.structs import replace

from swarmpy.api.resources import events
from swarmpy.plan.agent.tasks import answers
from swarmpy.plan.orchestrator import update, update_failures
from swarmpy.plan.orchestrator.slots import retire
from swarmpy.sim.mutants.base import Patch, bug
from swarmpy.sim.runtime.clock import SimClock
from swarmpy.state.changes import Put

POWER_FAULTS = ("power-cut", "blackout")


@bug("updates-at-once", "an update ignores its parallelism", scenario="cluster")
def _updates_at_once() -> list[Patch]:
    config_of = update.effective_config
    return [(update, "effective_config", lambda service: replace(config_of(service), parallelism=0))]


@bug("start-first-stops", "a start-first update stops the old task at once", scenario="cluster")
def _start_first_stops() -> list[Patch]:
    renew = update._update_slot

    def mutated(now: int, state: Any, service: Any, slot: Any, order: str, *, pulls: Any) -> Any:
        changes = renew(now, state, service, slot, order, pulls=pulls)
        ended = [Put(retire(item, now), "too early") for item in slot.live] if changes else []
        return [*ended, *changes]

    return [(update, "_update_slot", mutated)]


@bug("pause-forgotten", "a paused update resumes without a request", scenario="cluster")
def _pause_forgotten() -> list[Patch]:
    return [(update, "PAUSED_STATES", frozenset())]


@bug("failures-unseen", "an update ignores task failures", scenario="cluster")
def _failures_unseen() -> list[Patch]:
    return [(update_failures, "apply_failure_action", lambda *args: None)]


@bug("rollback-in-name", "a rollback restores the spec but does not replace the tasks", scenario="cluster")
def _rollback_in_name() -> list[Patch]:
    original = update_failures._roll_back

    def mutated(now: int, state: Any, service: Any, message: str) -> Any:
        return replace(original(now, state, service, message), spec_version=service.spec_version)

    return [(update_failures, "_roll_back", mutated)]


@bug("reboots-blamed", "an agent reports containers lost in a reboot as task failures",
     scenario="cluster", faults=POWER_FAULTS)  # fmt: skip
def _reboots_blamed() -> list[Patch]:
    return [(SimClock, "boot_time", lambda self: 0)]


@bug("events-merged", "the event stream skips intermediate cluster states", scenario="cluster")
def _events_merged() -> list[Patch]:
    async def mutated(self: Any, control: Any, since: asyncio.Future[int]) -> None:
        old = await self._initial_state(control)
        since.set_result(old.version)
        while True:
            new = await control.wait_changed(old.version)
            if new.version > old.version:
                for event in events.diff_events(old, new):
                    self._publish(event)
                old = new

    return [(events.EventHub, "_follow", mutated)]


@bug(
    "snapshot-is-news",
    "installing a snapshot emits update events for unchanged objects",
    scenario="cluster",
    max_seeds=100,
)
def _snapshot_is_news() -> list[Patch]:
    original = events._diff_kind

    def by_identity(kind: Any, old: Any, new: Any) -> Iterator[events.Event]:
        yield from original(kind, old, new)
        if "update" not in kind.events:
            return
        for item in new.table(kind):
            before = old.table(kind).get(item.id)
            if before is not None and before is not item and before.version == item.version:
                yield events._event(kind, "update", item, item.updated_at, {})

    return [(events, "_diff_kind", by_identity)]


@bug("listening-is-ready", "a routed task gets requests as soon as it listens", scenario="deployments")
def _listening_is_ready() -> list[Patch]:
    return [(answers, "judge", lambda *_: answers.Verdict())]


@bug("no-standby", "an old routed task stops as soon as the new one answers", scenario="deployments")
def _no_standby() -> list[Patch]:
    return [(update, "standby_until", lambda *_: 0)]
