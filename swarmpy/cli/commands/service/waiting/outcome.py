"""Reports on stderr for a change that is not taking effect: failing tasks, a rollback, or old tasks.

They are not progress output, so --quiet does not suppress them.
"""

import re
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from swarmpy.cli.format.human import escape_control
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.client.api import ApiError, Client
from swarmpy.model import status_text
lazy from swarmpy.cli.format.task_logs import last_log_lines

Status = dict[str, Any]
IsNew = Callable[[str], bool]
"""Takes a warning, and returns whether to print it."""
MAX_REPORTED_CAUSES = 5
"""Causes can differ every time, for example by a container ID, and a wait can be long."""


def read_status(client: Client, service_id: str) -> Status:
    """Return the service's rollout status, or {} if the service is gone or the server is Docker."""
    try:
        statuses = client.call("POST", "/swarmpy/v1/progress", {"Services": [service_id]})["services"]
    except ApiError as error:
        if error.status != 404:
            raise
        return {}
    return statuses[0] if statuses else {}


class OutageError(CommandError):
    """A failure whose message begins with the hosts that nothing serves."""


@contextmanager
def outages_first(client: Client, ids: Collection[str]) -> Iterator[None]:
    """Begin the message of a failure in the block with the services' routes that no task serves."""
    try:
        yield
    except OutageError:
        raise
    except CommandError as error:
        statuses = []
        with suppress(CommandError):
            statuses = client.call("POST", "/swarmpy/v1/progress", {"Services": list(ids)})["services"]
        lines = dict.fromkeys(describe_outage(status, error.message) for status in statuses)
        if not any(lines):
            raise
        raise OutageError("\n".join(filter(None, (*lines, error.message))), error.code) from None


def describe_outage(status: Status, error: str = "") -> str:
    """Return which of the service's routes nothing serves, and what to do unless `error` says that. Or ""."""
    if not (outage := status.get("outage")):
        return ""
    text = f"{outage['summary'][:1].upper()}{outage['summary'][1:]}"
    is_repeated = commands_in(outage["advice"]) & commands_in(error)
    return escape_control(text if is_repeated else f"{text}: {outage['advice']}")


def commands_in(message: str) -> set[str]:
    """Return the commands that a message tells its reader to run."""
    return set(re.findall(r"'(swarmpy [^']*)'", message))


class OutcomeReporter:
    """Reports each finding about one service once, through `report`. `is_new` may hold a warning back."""

    def __init__(self, report: Callable[[str], None], is_new: IsNew | None = None) -> None:
        self._is_new = is_new
        self.rolled_back = False
        self.fell_short = False
        """Whether the wait ended with slots that do not run the current spec."""
        self._report = report
        self._causes: set[str] = set()
        self._logged_tasks: set[str] = set()
        self._last_log: list[str] = []
        self._notes: dict[str, str] = {}

    def data_notes(self, status: Status) -> None:
        """Report a change in what is done with the copy of the service's volumes, and a slow migration."""
        for key in ("checkpoint", "slow_start"):
            note = status.get(key)
            if note and note != self._notes.get(key):
                self._notes[key] = note
                self._report(escape_control(f"service {status['name']}: {note}"))

    def failures(self, client: Client, status: Status) -> None:
        """Report a new cause of failure, with the task's last log lines."""
        failing = status.get("failing")
        if not failing or failing["cause"] in self._causes or len(self._causes) >= MAX_REPORTED_CAUSES:
            return
        self._causes.add(failing["cause"])
        self._report_task(client, f"service {status['name']}: {failing['summary']}", failing["log_task"])

    def rollback(self, client: Client, service: dict[str, Any]) -> None:
        """Report that the update is being rolled back, and why."""
        if self.rolled_back:
            return
        self.rolled_back = True
        update = read_status(client, service["ID"]).get("update") or {}
        text = f"Warning: the update of service {service['Spec']['Name']} did not take effect: it "
        if because := status_text.traffic_verdict(update.get("message", "")):
            self._report(escape_control(f"{text}was rolled back because {because}"))
            return
        text += "was rolled back"
        if update.get("error") and not self._causes:
            text += f" after a task failed: {update['error']}"
        self._report_task(client, text, update.get("log_task", ""))

    def without_reported(self, reason: str) -> str:
        """Return the reason for a failure without a task's error that has been reported already."""
        for cause in self._causes:
            reason = reason.replace(f"; {cause}", "")
        return reason

    def update_failure(self, client: Client, status: Status, reason: str = "") -> None:
        """Report the failure that ended an update, unless it has been reported or is in the `reason`."""
        if (status.get("canary") or {}).get("state") == "aborted":
            return  # `canary_end` has reported it, and no other task is to blame
        self.failures(client, status)
        update = status.get("update") or {}
        last = (status.get("failing") or {}).get("log_task")
        if last:  # the same exit code may have had another reason
            self._report_task(client, f"service {status['name']}: its last failure", last, only_news=True)
        if update.get("error") and not self._causes:
            cause = "" if update["error"] in reason else f": {update['error']}"
            text = f"service {status['name']}: a task failed{cause}"
            self._report_task(client, text, update.get("log_task", ""))

    def canary_end(self, client: Client, status: Status) -> None:
        """Report the last log lines of a canary's failed task, or how to go on from a step without an end."""
        name = status["name"]
        canary = status.get("canary") or {}
        if canary.get("log_task"):
            self._report_task(client, f"service {name}: a task of its canary failed", canary["log_task"])
        elif status.get("awaits_promotion") and canary.get("active"):
            commands = "promote|abort" if canary["step"] == canary["step_count"] else "promote|resume|abort"
            self._report(
                f"service {name} is not rolled out yet: its canary has {canary['percent']}% of the traffic "
                f"until you run 'swarmpy service {commands} {name}'"
            )
        elif status.get("awaits_promotion"):
            self._report(f"service {name} is not updated yet: it waits for the promotion of a dependency")

    def warnings(self, status: Status) -> None:
        """At the end of a wait, report what only running tasks reveal about the service."""
        for warning in status.get("warnings", ()):
            if self._is_new is None or self._is_new(warning):
                self._report(f"Warning: {escape_control(warning)}")

    def site_failure(self, status: Status) -> None:
        """At the end of a wait, report that the change has not repaired the site."""
        if failure := status.get("site_failure"):
            self._report(escape_control(f"Warning: {failure}; see 'swarmpy service logs {status['name']}'"))

    def shortfall(self, client: Client, status: Status) -> None:
        """At the end of a wait that has not failed, report whatever is not as requested."""
        if not status or status["job"]:
            return
        self.failures(client, status)
        self.warnings(status)
        self.site_failure(status)
        problems = []
        if status["running"] + status["finished"] < status["total"]:
            self.fell_short = True
            problems.append(f"only {status['running']} of {status['total']} tasks run its current spec")
            if status.get("outdated"):
                problems.append(f"{status['outdated']} still on an older spec")
        if status.get("failing"):
            problems.append(status["failing"]["summary"])
        if problems:
            text = f"Warning: service {status['name']} is not stable: {'; '.join(problems)}"
            self._report(escape_control(text))

    def _report_task(self, client: Client, text: str, task_id: str, *, only_news: bool = False) -> None:
        lines = [] if task_id in self._logged_tasks else last_log_lines(client.host, task_id)
        self._logged_tasks.add(task_id)
        if only_news and lines[1:] in ([], self._last_log):
            return
        self._last_log = lines[1:] or self._last_log
        self._report("\n".join([escape_control(text), *lines]))


def paused_update_warning(service: dict[str, Any]) -> str:
    """Return a warning for changing a service whose update or rollback is paused, or ""."""
    state = (service.get("UpdateStatus") or {}).get("State")
    if state not in ("paused", "rollback_paused") or service["UpdateStatus"].get("PausedByUser"):
        return ""
    return (
        f"Warning: the last {'update' if state == 'paused' else 'rollback'} of service "
        f"{service['Spec']['Name']} was paused after a failure: this change builds on its spec and resumes it"
    )


def idle_rollback_warning(service: dict[str, Any]) -> str:
    """Return a warning if rolling the service back leaves its tasks as they are, or ""."""
    spec = service["Spec"]
    previous = service.get("PreviousSpec")
    if not previous or service.get("JobStatus"):
        return ""
    if any((spec.get(part) or {}) != (previous.get(part) or {}) for part in ("TaskTemplate", "EndpointSpec")):
        return ""
    return (
        f"Warning: service {spec['Name']} keeps its image and task settings: a rollback reverts only the "
        "last change, which did not affect them"
    )
