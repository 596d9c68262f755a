"""Waiting until a service has converged, and showing how far it is.

Polls every 200 ms, as Docker's client does, and never times out: Ctrl-C leaves the service to the cluster.
On a terminal the lines are rewritten in place; elsewhere every change is a line of its own.
What does not belong here: starting the change.
"""

from __future__ import annotations

import json
import math
import sys
import time
from collections.abc import Callable
from typing import Any, TextIO

from swarmpy.cli.client import Client, path_segment
from swarmpy.cli.format.human import escape_control, short_id
from swarmpy.cli.parser.definitions import CommandError

POLL_INTERVAL = 0.2
DEFAULT_MONITOR = 5_000_000_000
MAX_PROGRESS_BARS = 20
ERROR_WIDTH = 75
BAR_WIDTH = 50
STATE_ORDER = {
    state: number
    for number, state in enumerate(
        (
            "new",
            "allocated",
            "pending",
            "assigned",
            "accepted",
            "preparing",
            "ready",
            "starting",
            "running",
            "complete",
            "shutdown",
            "failed",
            "rejected",
        ),
        start=1,
    )
}
RUNNING = STATE_ORDER["running"]
STATE_WIDTH = 9
Task = dict[str, Any]


class ProgressWriter:
    """The lines of the display, by key. `dumb` is output that is not a terminal."""

    def __init__(self, stream: TextIO, *, plain: bool) -> None:
        self._stream = stream
        self._plain = plain
        self._rows: dict[str, int] = {}
        self._last_output: dict[str, str] = {}

    def update_line(self, key: str, text: str, progress_bar: str = "") -> None:
        """Show this text for the key, if it is not what is shown already."""
        display = f"{key}: {text}"
        full_line = display + progress_bar
        if self._last_output.get(key) == full_line or (self._plain and progress_bar):
            return  # a bar is for a terminal; elsewhere the counts say enough
        self._last_output[key] = full_line
        if self._plain:
            self._stream.write(display + "\n")
        elif key in self._rows:
            up = len(self._rows) - self._rows[key]
            self._stream.write(f"\x1b[{up}A\x1b[2K\r{full_line}\n")
            if up > 1:
                self._stream.write(f"\x1b[{up - 1}B")
        else:
            self._rows[key] = len(self._rows)
            self._stream.write(f"\x1b[2K\r{full_line}\n")
        self._stream.flush()

    def print_line(self, text: str) -> None:
        """A line of its own, below the others."""
        self._stream.write(text + "\n")
        self._stream.flush()


class QuietProgressWriter(ProgressWriter):
    """Shows nothing (--quiet)."""

    def __init__(self) -> None:
        super().__init__(sys.stdout, plain=True)

    def update_line(self, key: str, text: str, progress_bar: str = "") -> None:
        """Show nothing."""

    def print_line(self, text: str) -> None:
        """Say nothing."""


def wait_for_service(
    client: Client, reference: str, *, quiet: bool, now: Callable[[], float] = time.monotonic
) -> None:
    """Return once the service has converged and stayed so for its monitoring period, or on Ctrl-C.

    Raises CommandError when its update or rollback is paused.
    """
    writer = QuietProgressWriter() if quiet else ProgressWriter(sys.stdout, plain=not sys.stdout.isatty())
    progress = ServiceProgress(reference, writer, now)
    try:
        while not progress.poll(client):
            time.sleep(POLL_INTERVAL)
    except KeyboardInterrupt:
        if not progress.converged:
            writer.print_line("Operation continuing in background.")
            writer.print_line(f"Use `swarmpy service ps {reference}` to check progress.")


class ServiceProgress:
    """What is known about one service's way to convergence."""

    def __init__(self, reference: str, writer: ProgressWriter, now: Callable[[], float]) -> None:
        self.reference = reference
        self.converged = False
        self._writer = writer
        self._now = now
        self._converged_at: float | None = None
        self._rolling_back = False
        self._rollback_message = ""
        self._slots: dict[Any, int] = {}
        self._initialized = False
        self._done = False

    def poll(self, client: Client) -> bool:
        """Look once; True when there is nothing left to wait for."""
        service = client.get(f"/services/{path_segment(self.reference)}")
        spec = service["Spec"]
        updated = self._check_update_status(service.get("UpdateStatus") or {})
        if updated and not self._initialized:  # complete before anything was shown: so does Docker's client
            return True
        was_converged = self.converged
        monitor = ((spec.get("UpdateConfig") or {}).get("Monitor") or DEFAULT_MONITOR) / 1e9
        if self.converged and self._converged_at is not None and self._now() - self._converged_at >= monitor:
            self._writer.update_line("verify", f"Service {self.reference} converged")
            if self._rollback_message:
                self._writer.update_line("rollback", self._rollback_message)
            return True
        task_filter = json.dumps({"service": {service["ID"]: True}, "_up-to-date": {"true": True}})
        tasks = client.get("/tasks", filters=task_filter)
        nodes = {
            node["ID"] for node in client.get("/nodes") if (node.get("Status") or {}).get("State") != "down"
        }
        mode = spec.get("Mode") or {}
        if mode.get("ReplicatedJob") is not None or mode.get("GlobalJob") is not None:
            return self._show_job(client, service, tasks)
        self.converged = self._show_tasks(spec, tasks, nodes)
        self._verify_stable(monitor)
        return updated and not (was_converged or self.converged)

    def _check_update_status(self, status: dict[str, Any]) -> bool:
        """Take the update's state into account; True when it is complete, and only proof that what runs is
        stable is waited for."""
        state, message = status.get("State", ""), status.get("Message", "")
        if state == "updating":
            self._rolling_back = False
        elif state == "completed":
            return True
        elif state == "paused":
            raise CommandError(f"service update paused: {message}")
        elif state == "rollback_paused":
            raise CommandError(f"service rollback paused: {message}")
        elif state == "rollback_started":
            if not self._rolling_back and message:
                self._writer.update_line("rollback", message)
            self._rolling_back = True
        elif state == "rollback_completed":
            if not self.converged:
                self._rollback_message = message
            self._rolling_back = True
        return False

    def _verify_stable(self, monitor: float) -> None:
        if not self.converged:
            if self._converged_at is not None:
                self._writer.update_line("verify", "Detected task failure")
            self._converged_at = None
            return
        if self._converged_at is None:
            self._converged_at = self._now()
        remaining = monitor - (self._now() - self._converged_at)
        if remaining >= 0:
            self._writer.update_line(
                "verify", f"Waiting {max(1, math.ceil(remaining))} seconds to verify that tasks are stable..."
            )

    def _show_overall(self, running: int, desired_count: int) -> None:
        prefix = "rolling back update: " if self._rolling_back else ""
        self._writer.update_line("overall progress", f"{prefix}{running} out of {desired_count} tasks")

    def _show_tasks(self, spec: dict[str, Any], tasks: list[Task], nodes: set[str]) -> bool:
        """Show every task; True when all that are wanted run."""
        is_global = (spec.get("Mode") or {}).get("Global") is not None
        latest = _latest_per_slot(tasks, "NodeID" if is_global else "Slot", None if is_global else nodes)
        if is_global:  # a node that is drained or down keeps a task that is to end: none is wanted there
            latest = {
                node: task for node, task in latest.items() if STATE_ORDER[task["DesiredState"]] <= RUNNING
            }
        replicas = ((spec.get("Mode") or {}).get("Replicated") or {}).get("Replicas")
        desired_count = len(latest) if is_global else (1 if replicas is None else int(replicas))
        if not self._initialize(is_global, desired_count):
            return False
        if self._done:
            self._done = all(task["Status"]["State"] == "running" for task in latest.values())
        running = 0
        for key, task in latest.items():
            if is_global and task.get("NodeID") not in nodes:
                continue
            running += _is_running(task)
            self._show_task(
                short_id(str(key)) if is_global else self._slot_label(key, desired_count), task, desired_count
            )
        if not self._done:
            self._show_overall(running, desired_count)
            self._done = running == desired_count
        return running == desired_count

    def _initialize(self, is_global: bool, desired_count: int) -> bool:
        """Draw the first lines, in order; False while there is nothing to draw."""
        if self._initialized:
            return True
        if is_global and not desired_count:
            # Either the tasks are not made yet or no node fits: both may change.
            self._writer.update_line("overall progress", "waiting for new tasks")
            return False
        self._initialized = True
        self._show_overall(0, desired_count)
        if not is_global and desired_count <= MAX_PROGRESS_BARS:
            for number in range(1, desired_count + 1):
                self._writer.update_line(f"{number}/{desired_count}", " ")
        return True

    def _slot_label(self, slot: Any, desired_count: int) -> str:
        number = self._slots.setdefault(slot, len(self._slots) + 1)
        return f"{number}/{desired_count}" if number <= desired_count else ""

    def _show_task(self, key: str, task: Task, desired_count: int) -> None:
        status = task["Status"]
        if self._done or desired_count > MAX_PROGRESS_BARS or not key:
            return
        if status.get("Err"):
            self._writer.update_line(key, truncate_error(status["Err"]))
        elif (
            STATE_ORDER.get(task.get("DesiredState", ""), 99) <= RUNNING
            and STATE_ORDER.get(status["State"], 99) <= RUNNING
        ):
            self._writer.update_line(
                key,
                status["State"].ljust(STATE_WIDTH),
                " " + render_bar(STATE_ORDER[status["State"]], RUNNING),
            )

    def _show_job(self, client: Client, service: dict[str, Any], tasks: list[Task]) -> bool:
        """Show a job; True when it is complete. Raises CommandError once it cannot complete any more."""
        statuses = client.call("POST", "/swarmpy/v1/progress", {"Services": [service["ID"]]})["services"]
        if not statuses:
            raise CommandError(f"service {self.reference} was removed")
        complete, total = statuses[0]["completed"], statuses[0]["total"]
        job = service["Spec"]["Mode"].get("ReplicatedJob")
        latest = _latest_per_slot([{"Slot": 0, **task} for task in tasks], "Slot" if job else "NodeID", None)
        active = sum(STATE_ORDER[task["Status"]["State"]] <= RUNNING for task in latest.values())
        self._writer.update_line("job progress", f"{complete} out of {total} complete")
        if job:
            self._writer.update_line(
                "active tasks", f"{active} out of {min(job['MaxConcurrent'], total - complete)} tasks"
            )
        for slot_key, task in latest.items() if total <= MAX_PROGRESS_BARS else ():
            text = truncate_error(task["Status"].get("Err", "")) or task["Status"]["State"].ljust(STATE_WIDTH)
            self._writer.update_line(f"{slot_key + 1}/{total}" if job else short_id(slot_key), text)
        if statuses[0]["gave_up"] and not active and complete < total:
            reason = statuses[0]["failures"][-1]["error"] if statuses[0]["failures"] else "a task was stopped"
            raise CommandError(
                escape_control(f"job failed with {complete} out of {total} complete: {reason}")
            )
        if not job and not total:
            self._writer.update_line("active tasks", "waiting for a node that satisfies the constraints")
        elif complete >= total:
            self._writer.print_line("job complete")
            return True
        return False


def _is_running(task: Task) -> bool:
    return (
        STATE_ORDER.get(task.get("DesiredState", ""), 99) <= RUNNING and task["Status"]["State"] == "running"
    )


def _latest_per_slot(tasks: list[Task], key: str, nodes: set[str] | None) -> dict[Any, Task]:
    """One task per slot or node: the one with the lowest desired state, then the lowest observed one (both
    can exist at once while one replaces the other). With `nodes`, tasks on other nodes do not count."""
    latest: dict[Any, Task] = {}
    for task in sorted(
        tasks, key=lambda item: item.get(key) or 0 if key == "Slot" else str(item.get(key, ""))
    ):
        desired, state = (
            STATE_ORDER.get(task.get("DesiredState", "")),
            STATE_ORDER.get(task["Status"]["State"]),
        )
        if desired is None or state is None:
            continue
        slot_key = task.get(key)
        other = latest.get(slot_key)
        if other is not None:
            rank = (STATE_ORDER[other["DesiredState"]], STATE_ORDER[other["Status"]["State"]])
            if rank <= (desired, state):
                continue
        if nodes is not None and task.get("NodeID") and task["NodeID"] not in nodes:
            continue
        latest[slot_key] = task
    return latest


def truncate_error(error: str) -> str:
    """An error on one line of at most 75 characters."""
    text = error.replace("\n", " ")
    return text if len(text) <= ERROR_WIDTH else text[: ERROR_WIDTH - 1] + "…"


def render_bar(step: int, total: int) -> str:
    """A bar of fifty places."""
    filled = BAR_WIDTH * step // total
    head = ">" if filled < BAR_WIDTH else ""
    return f"[{'=' * filled}{head}{' ' * (BAR_WIDTH - filled - len(head))}]"
