"""The last log lines of a failed release's tasks: the calls that store them on a manager, and read them."""

import msgspec

from swarmpy.model.calls import Done, NodeCall


class TaskLog(msgspec.Struct, frozen=True, kw_only=True):
    """The end of a failed task's output, or the `problem` that kept it from being read."""

    service: str
    task: str
    lines: tuple[str, ...] = ()
    problem: str = ""


class FailureLogs(msgspec.Struct, frozen=True, kw_only=True):
    """The logs of the release with this ID."""

    release: str
    tasks: tuple[TaskLog, ...] = ()


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """The ID of a release."""

    release: str


KEEP = NodeCall("failure-logs.keep", FailureLogs, Done, timeout=3.0)
READ = NodeCall("failure-logs.read", Request, FailureLogs, timeout=5.0)
