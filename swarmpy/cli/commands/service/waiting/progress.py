"""Progress display while waiting for a service to converge.

Polls every 200 ms, like the docker CLI, but gives up on a service that makes no progress (see `stall`).
Neither that nor Ctrl-C stops the operation. On a terminal, lines are redrawn in place; otherwise each change
prints a new line.
"""

import json
import math
import sys
import time
from collections.abc import Callable
from functools import partial
from typing import Any

from swarmpy.cli.commands.propagation import wait_for_nodes
from swarmpy.cli.commands.service.dependencies import HoldTimer, describe_hold
from swarmpy.cli.commands.service.waiting.outcome import OutcomeReporter, outages_first, read_status
from swarmpy.cli.commands.service.waiting.rollout import (
    CanaryWatch,
    describe_counts,
    describe_judging,
    describe_pause,
    failure_hint,
    wait_for_services,
)
from swarmpy.cli.commands.service.waiting.stall import StallTimer
from swarmpy.cli.format.human import escape_control, short_id
from swarmpy.cli.format.output import warn
from swarmpy.cli.format.progress import (
    MAX_PROGRESS_BARS,
    POLL_INTERVAL,
    ProgressWriter,
    QuietProgressWriter,
    render_bar,
)
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.client.api import Client, path_segment
from swarmpy.client.outage import outlast_outage
from swarmpy.model import status_text

DEFAULT_MONITOR = 5_000_000_000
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
NO_ELIGIBLE_NODE = "no node is active and satisfies its constraints"
Task = dict[str, Any]


def wait_for_service(
    client: Client,
    reference: str,
    *,
    quiet: bool,
    manual_rollback: bool = False,
    skip_hold: bool = False,
) -> OutcomeReporter:
    """Wait until the service has converged and stayed stable for its monitor period, or until Ctrl-C.

    Returns what was reported, such as a rollback, which is not news after a `manual_rollback`. Raises
    CommandError if the update or rollback is paused, if the service stalls, or if a dependency cannot meet
    its condition. `skip_hold` is for changes that apply in spite of a held update.
    """
    writer = QuietProgressWriter() if quiet else ProgressWriter(sys.stdout, plain=not sys.stdout.isatty())
    progress = ServiceProgress(
        reference, writer, time.monotonic, manual_rollback=manual_rollback, skip_hold=skip_hold
    )
    try:
        while not outlast_outage(partial(_poll, client, progress), writer.report):
            if skip_hold and progress.held_update:
                warn(
                    f"Warning: service {reference} has {progress.held_by}: its tasks run the spec "
                    "from before it"
                )
                wait_for_services(
                    client, [progress.held_update], quiet=quiet, skip_holds=True, skip_canaries=True
                )
                break
            time.sleep(POLL_INTERVAL)
        else:
            wait_for_nodes(client, progress.ids, writer.report)
    except KeyboardInterrupt:
        if not progress.converged:
            writer.print_line("Operation continuing in background.")
            writer.print_line(f"Use `swarmpy service ps {reference}` to check progress.")
    return progress.outcome


def _poll(client: Client, progress: ServiceProgress) -> bool:
    try:
        return progress.poll(client)
    except CommandError as error:
        if type(error) is not CommandError:  # not the rollout's failure, but the request's
            raise
        with outages_first(client, progress.ids):
            raise


class ServiceProgress:
    """Tracks and displays one service's convergence."""

    def __init__(
        self,
        reference: str,
        writer: ProgressWriter,
        now: Callable[[], float],
        *,
        manual_rollback: bool = False,
        skip_hold: bool = False,
    ) -> None:
        self.ids: list[str] = []
        """The service's ID, once it is known."""
        self.held_update = ""
        """With `skip_hold`, the service's ID once it is seen to have a held update or a canary."""
        self.held_by = "a held update"
        self._canary = CanaryWatch()
        self._had_canary = False
        self._had_conversion = self._was_copying = False
        self._skip_hold = skip_hold
        self._hold_timer: HoldTimer | None = None
        self._stall = StallTimer()
        self.reference = reference
        self.converged = False
        self.outcome = OutcomeReporter(writer.report)
        self._manual_rollback = manual_rollback
        self._failure_shown = False
        self._node_wait_shown = False
        self._writer = writer
        self._now = now
        self._converged_at: float | None = None
        self._rolling_back = False
        self._rollback_message = ""
        self._slots: dict[Any, int] = {}
        self._initialized = False
        self._done = False
        self._settled = False

    def poll(self, client: Client) -> bool:
        """Poll once and update the display. Returns True when the wait is over."""
        service = client.get(f"/services/{path_segment(self.reference)}")
        self.ids = [service["ID"]]
        if service.get("HeldSince") and not self._had_canary:
            status = read_status(client, service["ID"])
            self._show_hold(status)
            return not self.held_update and self._ends_for_promotion(client, status)
        if self._hold_timer is not None:
            self._hold_timer = None
            self._writer.update_line("dependencies", "ready")
        if schedule := (service.get("JobStatus") or {}).get("Schedule"):
            self._writer.print_line(f"scheduled job: {schedule['Summary']}")
            return True
        if (done := self._poll_canary(client, service)) is not None:
            return done
        if (service.get("UpdateStatus") or {}).get("PausedByUser"):
            self._writer.update_line("overall progress", describe_pause(self.reference))
            return self._skip_hold  # scaling does not wait for an update
        state = (service.get("UpdateStatus") or {}).get("State", "")
        if state.startswith("rollback") and not self._manual_rollback:
            self.outcome.rollback(client, service)
        if state.endswith("paused"):
            self.outcome.update_failure(client, read_status(client, service["ID"]))
        if self._awaits_conversion(client, service) or not self._poll_tasks(client, service):
            return False
        status = read_status(client, service["ID"])
        if (status.get("update") or {}).get("state", state) not in (state, "completed"):
            return False  # the update failed at the last moment
        if status and self._initialized and _fails_everywhere(status, was_stable=self.converged):
            raise self._stall_error(client, status, f"all its tasks fail: {status['failing']['summary']}")
        self.outcome.shortfall(client, status)
        return True

    def _awaits_conversion(self, client: Client, service: dict[str, Any]) -> bool:
        """Return whether a volume's conversion has yet to restart the tasks. Raises CommandError."""
        template = service["Spec"].get("TaskTemplate") or {}
        if not (template.get("ContainerSpec") or {}).get("Mounts"):
            return False
        status = read_status(client, service["ID"])
        self.outcome.data_notes(status)
        if copying := status.get("copying"):
            self._was_copying = True
            self._writer.update_step("data", copying)
        elif self._was_copying:
            self._writer.end_steps("data", "no longer being copied")
        conversion = status.get("conversion")
        if conversion is None:
            if self._had_conversion:
                self._writer.update_line("conversion", "no longer in progress")
            return False
        self._writer.update_line("conversion", conversion["summary"])
        if conversion["stalled"] and self._skip_hold:  # scaling does not depend on it
            return False
        self._had_conversion = True
        self.converged = False
        self._converged_at = None
        self._check_update_status(service.get("UpdateStatus") or {})
        self._show_failures(client, status)
        if reason := self._stall.observe(status, self._now()):
            raise self._stall_error(client, status, reason)
        return True

    def _poll_canary(self, client: Client, service: dict[str, Any]) -> bool | None:
        """Return whether the wait is over, or None if it is not for a canary. Raises CommandError."""
        state = (service.get("Canary") or {}).get("State")
        if self._manual_rollback or not (self._had_canary or state in ("running", "paused", "aborted")):
            return None
        if self._skip_hold:
            self.held_update = service["ID"]
            self.held_by = "a canary"
            return False
        status = read_status(client, service["ID"])
        try:
            text = self._canary.describe(status)
        except CommandError as error:
            self.outcome.canary_end(client, status | {"name": self.reference, "awaits_promotion": False})
            raise CommandError(escape_control(f"service {self.reference}: {error.message}")) from None
        self._had_canary = bool(text)
        self._writer.update_line("canary", (text or status["canary"]["summary"]).removeprefix("canary "))
        return self._ends_for_promotion(client, status)

    def _ends_for_promotion(self, client: Client, status: dict[str, Any]) -> bool:
        if status.get("awaits_promotion"):
            self.outcome.canary_end(client, status)
        return bool(status.get("awaits_promotion"))

    def _show_hold(self, status: dict[str, Any]) -> None:
        """Display what the service waits for. Raises CommandError if the wait is futile."""
        if not (held := status.get("held")):
            return
        if self._skip_hold and not held["first_start"]:
            self.held_update = status["id"]
            return
        self._hold_timer = self._hold_timer or HoldTimer()
        if self._hold_timer.gives_up(held, self._now()):
            raise CommandError(escape_control(f"service {status['name']}: {describe_hold(held)}"))
        self._writer.update_line("dependencies", held["reason"])

    def _poll_tasks(self, client: Client, service: dict[str, Any]) -> bool:
        spec = service["Spec"]
        updated = self._check_update_status(service.get("UpdateStatus") or {})
        if updated and not self._initialized:  # already complete: return silently, like the docker CLI
            return True
        was_converged = self.converged
        monitor = ((spec.get("UpdateConfig") or {}).get("Monitor") or DEFAULT_MONITOR) / 1e9
        if self.converged and self._converged_at is not None and self._now() - self._converged_at >= monitor:
            if self._awaits_verdict(client, service):
                return False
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
        has_ended = any(task["Status"]["State"] in ("failed", "rejected", "complete") for task in tasks)
        status = read_status(client, service["ID"]) if has_ended or not self.converged else {}
        self._show_node_wait(status)
        self.outcome.data_notes(status)
        if has_ended:
            self._show_failures(client, status)
            self._settled = _has_settled(status)
            if self._settled:
                self.converged = True
                self._writer.update_line("overall progress", describe_counts(status))
                if not status["running"]:
                    return True
        self._verify_stable(monitor)
        if self.converged:
            self._stall.pending_since = None
        elif updated and not was_converged:
            return True
        elif status:
            self._check_stall(client, status, count_failures=_waits_for_failing_slots(status, tasks))
        return False

    def _check_stall(self, client: Client, status: dict[str, Any], *, count_failures: bool) -> None:
        """Raise CommandError if waiting is no use."""
        if not status["total"]:
            status = status | {"pending": NO_ELIGIBLE_NODE}
        if reason := self._stall.observe(status, self._now(), count_failures=count_failures):
            raise self._stall_error(client, status, reason)

    def _stall_error(self, client: Client, status: dict[str, Any], reason: str) -> CommandError:
        self.outcome.update_failure(client, status)
        text = escape_control(f"service {status['name']} did not converge: {reason}")
        return CommandError(f"{text}\n  {failure_hint(status)}")

    def _awaits_verdict(self, client: Client, service: dict[str, Any]) -> bool:
        """Return whether the update's requests, or its stack's routes, may still fail it."""
        if (service.get("UpdateStatus") or {}).get("State") not in ("updating", "completed"):
            return False
        status = read_status(client, service["ID"])
        if text := describe_judging(status):
            self._writer.update_line("verify", text)
        update = status.get("update") or {}
        return "judging" in update or update.get("state", "completed") not in ("updating", "completed")

    def _show_failures(self, client: Client, status: dict[str, Any]) -> None:
        self.outcome.failures(client, status)
        if status.get("failing"):
            self._failure_shown = True
            self._writer.update_step("tasks", status["failing"]["summary"])
        elif self._failure_shown:
            self._writer.end_steps("tasks", "no longer failing")

    def _show_node_wait(self, status: dict[str, Any]) -> None:
        if wait := status.get("node_wait"):
            self._node_wait_shown = True
            self._writer.update_line("node", wait["summary"])
        elif self._node_wait_shown:
            self._writer.update_line("node", "no longer waited for")

    def _check_update_status(self, status: dict[str, Any]) -> bool:
        """Process the update status. Returns True if the update is complete and only the stability check
        remains.
        """
        state = status.get("State", "")
        message = status.get("Message", "")
        if state == "updating":
            self._rolling_back = False
        elif state == "completed":
            return not self._had_conversion  # that has replaced the tasks which completed the update
        elif state == "paused":
            raise CommandError(f"service update paused: {message}")
        elif state == "rollback_paused":
            raise CommandError(f"service rollback paused: {message}")
        elif state == "rollback_started":
            if not self._rolling_back and message:
                self._writer.update_line("rollback", message)
                self._converged_at = None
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
        """Display every task. Returns True if all desired tasks are running."""
        is_global = (spec.get("Mode") or {}).get("Global") is not None
        latest = _latest_per_slot(tasks, "NodeID" if is_global else "Slot", None if is_global else nodes)
        if is_global:  # ignore tasks that are shutting down on drained or down nodes
            latest = {
                node: task for node, task in latest.items() if STATE_ORDER[task["DesiredState"]] <= RUNNING
            }
        replicas = ((spec.get("Mode") or {}).get("Replicated") or {}).get("Replicas")
        if is_global:
            desired_count = len(latest)
        elif replicas is None:
            desired_count = 1
        else:
            desired_count = int(replicas)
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
        if desired_count > MAX_PROGRESS_BARS:
            self._show_first_error(latest)
        if not (self._done or self._settled):
            self._show_overall(running, desired_count)
            self._done = running == desired_count
        return running == desired_count

    def _show_first_error(self, latest: dict[Any, Task]) -> None:
        """Display one error for a service that is too large for a line per task."""
        if error := next(filter(None, (task["Status"].get("Err") for task in latest.values())), ""):
            self._writer.update_line("last error", error)

    def _initialize(self, is_global: bool, desired_count: int) -> bool:
        """Draw the initial lines in order. Returns False while there is nothing to draw."""
        if self._initialized:
            return True
        if is_global and not desired_count:
            # The tasks do not exist yet or no node is eligible. Either may change.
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
            self._writer.update_line(key, status["Err"])
        elif status["State"] == "starting" and status_text.starting_note(status.get("Message", "")):
            self._writer.update_line(key, status["Message"])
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
        """Display a job's progress and return True if it is complete. Raises CommandError if it can no longer
        complete.
        """
        statuses = client.call("POST", "/swarmpy/v1/progress", {"Services": [service["ID"]]})["services"]
        if not statuses:
            raise CommandError(f"service {self.reference} was removed")
        complete = statuses[0]["completed"]
        total = statuses[0]["total"]
        job = service["Spec"]["Mode"].get("ReplicatedJob")
        latest = _latest_per_slot([{"Slot": 0, **task} for task in tasks], "Slot" if job else "NodeID", None)
        active = sum(STATE_ORDER[task["Status"]["State"]] <= RUNNING for task in latest.values())
        self._writer.update_line("job progress", f"{complete} out of {total} complete")
        if job:
            self._writer.update_line(
                "active tasks", f"{active} out of {min(job['MaxConcurrent'], total - complete)} tasks"
            )
        if total > MAX_PROGRESS_BARS:
            self._show_first_error(latest)
        else:
            for slot_key, task in latest.items():
                text = task["Status"].get("Err") or task["Status"]["State"].ljust(STATE_WIDTH)
                self._writer.update_line(f"{slot_key + 1}/{total}" if job else short_id(slot_key), text)
        self._show_failures(client, statuses[0])
        self._show_node_wait(statuses[0])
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
        status = statuses[0] | {"gave_up": False}  # the other tasks finish first
        self._check_stall(client, status, count_failures=not _has_limited_attempts(service["Spec"]))
        return False


def _has_limited_attempts(spec: dict[str, Any]) -> bool:
    policy = (spec.get("TaskTemplate") or {}).get("RestartPolicy") or {}
    return bool(policy.get("MaxAttempts")) and not policy.get("Window")


def _is_updating(status: dict[str, Any]) -> bool:
    return (status["update"] or {}).get("state") in ("updating", "rollback_started")


def _waits_for_failing_slots(status: dict[str, Any], current: list[Task]) -> bool:
    """Return whether only failures stand in the way. An update that tolerates them goes on to the other
    slots, and then completes unless old tasks stay in place of those that fail.
    """
    if not _is_updating(status):
        return True
    reached = {task.get("Slot") or task.get("NodeID") for task in current}
    return len(reached) >= status["total"] and bool(status.get("outdated"))


def _fails_everywhere(status: dict[str, Any], *, was_stable: bool) -> bool:
    """Return whether every slot is failing. If the tasks lasted the monitor period, none may be left."""
    if status["job"] or not status.get("failing") or status["finished"]:
        return False
    failing_slots = {item["slot"] for item in status["failures"]}
    return not status["running"] or (not was_stable and len(failing_slots) >= status["total"])


def _has_settled(status: dict[str, Any]) -> bool:
    """Return whether some tasks have exited with 0 for good, and all others run."""
    if not status.get("finished") or _is_updating(status):
        return False
    return bool(status["running"] + status["finished"] == status["total"])


def _is_running(task: Task) -> bool:
    return (
        STATE_ORDER.get(task.get("DesiredState", ""), 99) <= RUNNING and task["Status"]["State"] == "running"
    )


def _latest_per_slot(tasks: list[Task], key: str, nodes: set[str] | None) -> dict[Any, Task]:
    """Pick one task per slot or node: the lowest desired state, then the lowest observed state.

    Two tasks can coexist during a replacement. If `nodes` is given, tasks on other nodes are ignored.
    """
    latest: dict[Any, Task] = {}
    for task in sorted(
        tasks, key=lambda item: item.get(key) or 0 if key == "Slot" else str(item.get(key, ""))
    ):
        desired = STATE_ORDER.get(task.get("DesiredState", ""))
        state = STATE_ORDER.get(task["Status"]["State"])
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
