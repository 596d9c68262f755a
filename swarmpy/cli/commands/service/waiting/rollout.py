"""Rollout progress for several services, one line each, until each has converged or failed.

For a stack's release, the manager judges each service (plan/diagnostics/release_outcome.py), and this shows
its verdict. The rules here decide only for changes without one, such as `secret update`.
"""

import sys
import time
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from swarmpy.cli.commands.propagation import wait_for_nodes
from swarmpy.cli.commands.service.dependencies import HoldTimer, describe_hold
from swarmpy.cli.commands.service.waiting.outcome import IsNew, OutcomeReporter, commands_in, outages_first
from swarmpy.cli.commands.service.waiting.stall import StallTimer
from swarmpy.cli.format.human import escape_control
from swarmpy.cli.format.progress import POLL_INTERVAL, ProgressWriter, QuietProgressWriter
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.client.api import Client
from swarmpy.client.outage import outlast_outage
from swarmpy.model.status_text import CLEAN_EXIT

BRIEF_WAIT = 2.0
"""Seconds for which a restarted task's wait for a node does not replace the line about its failure."""
MAX_REDRAWN_LINES = 20
"""Maximum number of lines redrawn in place; more may not fit the terminal."""


def describe_counts(status: dict[str, Any]) -> str:
    """Summarize a service's tasks. "Running" counts those of any spec, and none that has finished."""
    total = status["total"]
    finished = status["finished"]
    outdated = status.get("outdated", 0)
    if status["job"]:
        return f"{status['completed']}/{total} completed"
    if finished and finished == total:
        return f"{finished}/{total} completed"
    parts = [f"{status['running'] + outdated}/{total} running"]
    if outdated:
        parts.append(f"{status['running']} up to date")
    if finished:
        parts.append(f"{finished} completed")
    return ", ".join(parts)


def describe_pause(name: str) -> str:
    """Return the progress of an update that a user has paused."""
    return f"paused until 'swarmpy service resume {name}'"


def describe_judging(status: dict[str, Any]) -> str:
    """Return why an update has neither passed nor failed yet, or ""."""
    reason = (status.get("update") or {}).get("judging")
    return f"waiting for a verdict: {reason}" if reason else ""


class CanaryWatch:
    """Follows the canary of the update that a command waits for."""

    def __init__(self) -> None:
        self._id = 0

    def describe(self, status: dict[str, Any]) -> str:
        """Return a line about the running canary, or "" if the wait is for the service's own tasks. Raises
        CommandError if it was aborted or replaced.
        """
        canary = status.get("canary") or {}
        if self._id and (canary.get("id") != self._id or canary["state"] == "replaced"):
            raise CommandError("its canary was replaced by a newer deployment")
        if canary.get("state") == "aborted":
            raise CommandError(canary["summary"])
        self._id = canary["id"] if canary.get("active") else 0
        return (
            "; ".join(filter(None, (canary["summary"], canary["pending"], status.get("starting"))))
            if self._id
            else ""
        )


@dataclass
class RolloutProgress:
    """One service's rollout progress. An `unchanged` service that stays up skips the monitor period."""

    unchanged: bool = False
    text: str = ""
    done: bool = False
    failed: bool = False
    _was_down: bool = False
    _up_since: float | None = None
    _scheduled_at: float = 0.0
    """The last time at which no task waited for a node."""
    _stall: StallTimer = field(default_factory=StallTimer)
    _hold_timer: HoldTimer = field(default_factory=HoldTimer)
    _canary: CanaryWatch = field(default_factory=CanaryWatch)

    def observe(self, status: dict[str, Any], now: float) -> None:
        """Update the progress from the service's `status` at time `now`, in seconds."""
        is_history = self.unchanged and not (status.get("canary") or {}).get("active")
        try:
            canary = "" if is_history else self._canary.describe(status)
        except CommandError as error:
            self._fail(error.message)
            return
        if wait := _describe_wait(status, canary):
            self.text = wait
            self.unchanged = False
        else:
            self.text = status.get("schedule") or self._describe_tasks(status, now)
        if not wait and status.get("conversion", {}).get("stalled"):  # whichever release began it
            self._fail(self._stall.observe(status, now))
        elif verdict := status.get("verdict"):
            self._accept(status, verdict)
        elif wait:
            self.done = bool(status.get("awaits_promotion"))
            if status.get("held") and self._hold_timer.gives_up(status["held"], now):
                self._fail(wait)
        elif status.get("schedule"):  # a deployment starts no run, and does not wait for one in progress
            self.done = True
        else:
            self._judge_tasks(status, now)

    def _accept(self, status: dict[str, Any], verdict: dict[str, str]) -> None:
        if verdict["state"] == "failed":
            self._fail(self.text if status["held"] else verdict["text"])
            return
        self.done = verdict["state"] == "succeeded" or status["awaits_promotion"]
        if not self.done and self.text == describe_counts(status) and _is_up(status):
            self.text += ", verifying"

    def _judge_tasks(self, status: dict[str, Any], now: float) -> None:
        state = (status["update"] or {}).get("state", "")
        stuck = state.endswith("paused") and not _has_converged(status)
        if stuck or (state in ("paused", "rollback_paused", "rollback_completed") and not self.unchanged):
            cause = status["update"].get("error") or _last_error(status)
            self._fail(status["update"]["message"] + (f"; last failure: {cause}" if cause else ""))
        elif state == "rollback_started":
            if reason := self._stall.observe(status, now):
                self._fail(f"{status['update']['message']}, but {reason}")
        elif _is_up(status):
            self._up_since = now if self._up_since is None else self._up_since
            stayed_up = self.unchanged and not self._was_down
            monitored = (stayed_up or state == "completed") and not status.get("failing")
            verified = monitored or status["job"] or not status["running"]
            self.done = bool(verified) or now - self._up_since >= status["monitor"] / 1e9
            if not self.done:
                self.text += ", verifying"
        else:
            self._up_since = None
            self._was_down = True
            if reason := self._stall.observe(status, now):
                self._fail(reason)

    def _describe_tasks(self, status: dict[str, Any], now: float) -> str:
        """Return the counts of tasks, and what the service waits for."""
        counts = describe_counts(status)
        if not status["pending"]:
            self._scheduled_at = now
        if (status["update"] or {}).get("state") == "rollback_started":
            return f"{counts}, {status['update']['message']}"
        if _is_up(status):
            return counts
        if copying := status.get("copying"):
            return f"{counts}, {copying}"
        if wait := status.get("node_wait", {}).get("summary") or status.get("starting"):
            return f"{counts}, waiting: {wait}"
        if judging := describe_judging(status):
            return f"{counts}, {judging}"
        error = _last_error(status)
        if status["pending"] and (not error or now - self._scheduled_at >= BRIEF_WAIT):
            return f"{counts}, {status['pending']}"
        if error:
            return f"{counts}, {(status.get('failing') or {}).get('summary') or 'last failure: ' + error}"
        return counts

    def _fail(self, reason: str) -> None:
        self.text = f"failed: {reason}"
        self.done = True
        self.failed = True


def _describe_wait(status: dict[str, Any], canary: str) -> str:
    """Return a line for a service that waits for its dependencies, its canary or a command, or else ""."""
    if held := status.get("held"):
        return describe_hold(held)
    if not canary and (status["update"] or {}).get("by_user"):
        return f"{describe_counts(status)}, {describe_pause(status['name'])}"
    return canary


def _last_error(status: dict[str, Any]) -> str:
    return status["failures"][-1]["error"] if status["failures"] else ""


def _has_converged(status: dict[str, Any]) -> bool:
    """Return whether each slot runs the current spec, or has exited with 0 for good."""
    up = status["completed"] if status["job"] else status["running"] + status["finished"]
    is_updating = (status["update"] or {}).get("state") == "updating"
    return bool(status["converged"] or (status["finished"] and up == status["total"] and not is_updating))


def _is_up(status: dict[str, Any]) -> bool:
    is_looping = (status.get("failing") or {}).get("looping")
    return _has_converged(status) and not is_looping and "conversion" not in status


def failure_hint(status: dict[str, Any]) -> str:
    """Return what to do about a failed rollout."""
    name = status["name"]
    failing = status.get("failing") or {}
    if (status.get("canary") or {}).get("state") == "aborted":
        return f"the stable version keeps running; see 'swarmpy status {name}'"
    is_stalled = status.get("node_wait", {}).get("stalled")
    if status.get("held") or status["pending"] or is_stalled:  # tasks that have not started have no logs
        return f"see 'swarmpy explain {name}'"
    if failing.get("cause") == CLEAN_EXIT:
        return (
            "it exits with 0, and a service is started again by default: to run it only once, set "
            '`restart: "no"` in the stack file, or --restart-condition none'
        )
    return f"see 'swarmpy status {name}'"


def _was_undone(status: dict[str, Any]) -> bool:
    """Return whether the command will say that the previous version serves again."""
    is_aborted = (status.get("canary") or {}).get("state") == "aborted"
    return is_aborted or (status["update"] or {}).get("state") == "rollback_completed"


def _show(
    writer: ProgressWriter, status: dict[str, Any], rollout: RolloutProgress, *, in_release: bool
) -> None:
    """Show a service's line. The error will tell of a failure, and a release of its own success."""
    has_news = not rollout.unchanged and (status["job"] or status["finished"] or status.get("schedule"))
    if not rollout.done:
        writer.update_step(status["name"], rollout.text)
    elif rollout.failed:
        writer.end_steps(status["name"], "failed")
    elif (in_release or rollout.unchanged) and not has_news and not status.get("awaits_promotion"):
        writer.end_steps(status["name"], rollout.text)
    else:
        writer.update_line(status["name"], rollout.text)


def _report_failure(client: Client, outcome: OutcomeReporter, status: dict[str, Any], reason: str) -> str:
    """Print the failed task's last lines, and return the error, with one command to run next."""
    reason = outcome.without_reported(reason)
    outcome.update_failure(client, status, reason)
    has_advice = status.get("outage") or commands_in(reason)
    hint = "" if has_advice else f"\n  {failure_hint(status)}"
    return f"service {status['name']} {escape_control(reason)}{hint}"


def wait_for_services(
    client: Client,
    ids: Iterable[str],
    *,
    quiet: bool,
    unchanged: Collection[str] = (),
    skip_holds: bool = False,
    skip_canaries: bool = False,
    is_new: IsNew | None = None,
    release: int | None = None,
) -> None:
    """Wait until all services have converged on all nodes. Raises CommandError listing those that failed.

    `release` is the number of the release that has changed their stack.
    """
    waiting = {key: RolloutProgress(unchanged=key in unchanged) for key in ids}
    plain = not sys.stdout.isatty() or len(waiting) > MAX_REDRAWN_LINES
    writer = QuietProgressWriter() if quiet else ProgressWriter(sys.stdout, plain=plain)
    outcomes = {key: OutcomeReporter(writer.report, is_new) for key in waiting}
    failures: list[str] = []
    undone = False
    try:
        while waiting:
            request = {"Services": list(waiting), "Release": release}
            read = partial(client.call, "POST", "/swarmpy/v1/progress", request)
            statuses = outlast_outage(read, writer.report)["services"]
            for status in statuses:
                if skip_canaries and (status.get("canary") or {}).get("active"):
                    status.update(canary=None, awaits_promotion=False)
                rollout = waiting[status["id"]]
                rollout.observe({**status, "held": None} if skip_holds else status, time.monotonic())
                _show(writer, status, rollout, in_release=release is not None)
                outcomes[status["id"]].failures(client, status)
                outcomes[status["id"]].data_notes(status)
                if rollout.done:
                    outcomes[status["id"]].warnings(status)
                    outcomes[status["id"]].canary_end(client, status)
                if rollout.done and not rollout.failed and release is None:  # a release says that itself
                    outcomes[status["id"]].site_failure(status)
                if rollout.failed:
                    undone |= _was_undone(status)
                    failures.append(_report_failure(client, outcomes[status["id"]], status, rollout.text))
            removed = waiting.keys() - {status["id"] for status in statuses}
            failures += (f"service {key} was removed during the rollout" for key in sorted(removed))
            waiting = {key: one for key, one in waiting.items() if not one.done and key not in removed}
            time.sleep(POLL_INTERVAL if waiting else 0)
        if not failures:
            wait_for_nodes(client, outcomes, writer.report)
        elif undone:
            wait_for_nodes(client, report=writer.report)
    except KeyboardInterrupt:
        writer.print_line("Operation continuing in background.")
        raise
    if failures:
        with outages_first(client, outcomes):
            raise CommandError("\n".join(failures))
