"""Waiting for several services at once, with one line of progress each, until each has converged or failed.

`stack deploy` and `secret update` use this. Unlike Swarm's progress display it gives up on a service that
keeps failing or that no node can run.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from typing import Any

from swarmpy.cli.client import Client
from swarmpy.cli.commands.service.progress import INTERVAL, Screen, SilentScreen
from swarmpy.cli.format.human import printable
from swarmpy.cli.parser.definitions import CommandError

FAILURES, FAILING_SECONDS = 3, 30.0
"""A service has failed when one slot has failed so often, over so long. Services often crash a few times
while their database starts."""
PENDING_SECONDS = 60.0
"""For how long a task may fit on no node."""
MOST_REDRAWN = 20
"""Lines that are redrawn in place: more may not fit the terminal."""


@dataclass
class Rollout:
    """One service's progress. `settled`: it was not changed, so there is no need to watch it stay up."""

    settled: bool = False
    text: str = ""
    done: bool = False
    failed: bool = False
    _failures: dict[str, dict[str, float]] = field(default_factory=dict)
    """When each failed task was first seen, by slot."""
    _was_down: bool = False
    _up_since: float | None = None
    _pending_since: float | None = None

    def observe(self, status: dict[str, Any], now: float) -> None:
        """Take in the service's status at `now`, in seconds."""
        up = status["completed"] if status["job"] else status["running"] + status["finished"]
        self.text = f"{up}/{status['total']} {'completed' if status['job'] else 'running'}"
        state = (status["update"] or {}).get("state", "")
        error = status["failures"][-1]["error"] if status["failures"] else ""
        converged = status["converged"] or (
            status["finished"] and up == status["total"] and state != "updating"
        )
        if state in ("paused", "rollback_paused", "rollback_completed") and not self.settled:
            cause = error or status["update"].get("error")
            self._fail(status["update"]["message"] + (f"; last failure: {cause}" if cause else ""))
        elif state == "rollback_started":
            self.text += f", {status['update']['message']}"
        elif converged:
            self._up_since = now if self._up_since is None else self._up_since
            stayed_up = self.settled and not self._was_down
            watched = stayed_up or status["job"] or state == "completed" or not status["running"]
            self.done = bool(watched) or now - self._up_since >= status["monitor"] / 1e9
            self.text += "" if self.done else ", verifying"
        else:
            self._up_since, self._was_down = None, True
            self._not_up(status, error, now)

    def _not_up(self, status: dict[str, Any], error: str, now: float) -> None:
        fresh = [one for one in status["failures"] if one["task"] not in self._failures.get(one["slot"], ())]
        for one in fresh:
            self._failures.setdefault(one["slot"], {})[one["task"]] = now
        self._pending_since = (self._pending_since or now) if status["pending"] else None
        slots = [list(self._failures[one["slot"]].values()) for one in fresh]
        if status["gave_up"]:
            self._fail(f"{error or 'its task was stopped'}; the restart policy allows no further attempt")
        elif any(len(times) >= FAILURES and now - times[0] >= FAILING_SECONDS for times in slots):
            self._fail(f"its tasks keep failing: {error}")
        elif self._pending_since is not None and now - self._pending_since >= PENDING_SECONDS:
            self._fail(status["pending"])
        elif status["pending"] or error:
            self.text += f", {status['pending'] or 'last failure: ' + error}"

    def _fail(self, why: str) -> None:
        self.text, self.done, self.failed = f"failed: {why}", True, True


def wait_for_services(
    client: Client, ids: Iterable[str], *, quiet: bool, unchanged: Collection[str] = ()
) -> None:
    """Return once all have converged. Raises CommandError that names those which failed."""
    waiting = {key: Rollout(settled=key in unchanged) for key in ids}
    dumb = not sys.stdout.isatty() or len(waiting) > MOST_REDRAWN
    screen = SilentScreen() if quiet else Screen(sys.stdout, dumb=dumb)
    failures: list[str] = []
    try:
        while waiting:
            found = client.call("POST", "/swarmpy/v1/progress", {"Services": list(waiting)})["services"]
            for status in found:
                rollout = waiting[status["id"]]
                rollout.observe(status, time.monotonic())
                screen.line(status["name"], printable(rollout.text))
                if rollout.failed:
                    hint = "see 'swarmpy service ps --no-trunc {0}' and 'service logs {0}'".format(
                        status["name"]
                    )
                    failures.append(f"service {status['name']} {printable(rollout.text)}\n  {hint}")
            removed = waiting.keys() - {status["id"] for status in found}
            failures += (f"service {key} was removed meanwhile" for key in sorted(removed))
            waiting = {key: one for key, one in waiting.items() if not one.done and key not in removed}
            time.sleep(INTERVAL if waiting else 0)
    except KeyboardInterrupt:
        screen.say("Operation continuing in background.")
        raise
    if failures:
        raise CommandError("\n".join(failures))
