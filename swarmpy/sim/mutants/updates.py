"""Planted bugs of updates, and of the events that tell of them (see base.py).

What belongs here: mistakes in an update's pace and order, in its end, in the way back; in what the API's
stream of events tells. What does not: their discovery.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import Any

from msgspec.structs import replace

from swarmpy.api.resources import events
from swarmpy.plan.orchestrator import update, update_failures
from swarmpy.plan.orchestrator.slots import retire
from swarmpy.sim.mutants.base import Patch, bug
from swarmpy.sim.runtime.clock import SimClock
from swarmpy.state.changes import Put

POWER = ("power-cut", "blackout")


@bug("updates-at-once", "an update ignores its parallelism", world="cluster")
def _updates_at_once() -> list[Patch]:
    config_of = update.config_of
    return [(update, "config_of", lambda service: replace(config_of(service), parallelism=0))]


@bug("start-first-stops", "a start-first update stops the old task at once", world="cluster")
def _start_first_stops() -> list[Patch]:
    renew = update._renew

    def eager(now: int, world: Any, service: Any, slot: Any, order: str) -> Any:
        changes = renew(now, world, service, slot, order)
        ended = [Put(retire(one, now), "too early") for one in slot.live] if changes else []
        return [*ended, *changes]

    return [(update, "_renew", eager)]


@bug("pause-forgotten", "an update goes on by itself after a pause", world="cluster")
def _pause_forgotten() -> list[Patch]:
    return [(update, "PAUSED", frozenset())]


@bug("failures-unseen", "an update goes through the whole service, whatever fails", world="cluster")
def _failures_unseen() -> list[Patch]:
    return [(update_failures, "verdict", lambda *args: None)]


@bug("rollback-in-name", "a rollback brings back the spec and leaves the tasks", world="cluster")
def _rollback_in_name() -> list[Patch]:
    back = update_failures._back

    def half(now: int, world: Any, service: Any, message: str) -> Any:
        return replace(back(now, world, service, message), spec_version=service.spec_version)

    return [(update_failures, "_back", half)]


@bug("reboots-blamed", "an agent says of containers that went down with the machine that they failed",
     world="cluster", faults=POWER)  # fmt: skip
def _reboots_blamed() -> list[Patch]:
    return [(SimClock, "booted", lambda self: 0)]


@bug("events-merged", "the stream of events looks at the newest world only", world="cluster")
def _events_merged() -> list[Patch]:
    async def hasty(self: Any, control: Any, since: asyncio.Future[int]) -> None:
        old = await self._known(control)
        since.set_result(old.version)
        while True:
            new = await control.changed(old.version)
            if new.version > old.version:
                for event in events.differences(old, new):
                    self._publish(event)
                old = new

    return [(events.SwarmEvents, "_follow", hasty)]


@bug("snapshot-is-news", "events tell of everything anew after a snapshot was installed", world="cluster",
     seeds=100)  # fmt: skip
def _snapshot_is_news() -> list[Patch]:
    right = events._of_kind

    def by_identity(kind: Any, old: Any, new: Any) -> Iterator[events.Event]:
        yield from right(kind, old, new)
        for item in new.table(kind) if "update" in kind.events else ():
            before = old.table(kind).get(item.id)
            if before is not None and before is not item and before.version == item.version:
                yield events._event(kind, "update", item, item.updated_at, {})

    return [(events, "_of_kind", by_identity)]
