"""Stream kinds that reach into a task's container: Engine requests, exec sessions and forwarded ports.

Both ends send bytes as {"data": ...} and close their direction with {"eof": true}. The agent's first message
is a `Reply`. It ends a session with {"end": true}, and sends empty messages to detect a closed stream.
"""

from typing import Annotated, Any, Literal

import msgspec

from swarmpy.model.calls import NodeCall

Operation = Literal[
    "inspect", "exec.create", "exec.start", "exec.resize", "exec.inspect",
    "archive.stat", "archive.get", "archive.put",
    "logs", "top", "stats", "changes", "export",
]  # fmt: skip
_EngineId = Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]*\Z", max_length=64)]


class Target(msgspec.Struct, frozen=True, kw_only=True):
    """A task, its container, and possibly one of the container's exec instances."""

    task: str
    container: _EngineId
    exec_id: _EngineId = ""


class RequestParams(msgspec.Struct, frozen=True, kw_only=True):
    """Parameters of REQUEST and READ. The agent derives the method and the path from `operation`."""

    target: Target
    operation: Operation
    query: dict[str, str] = {}


class ExecParams(msgspec.Struct, frozen=True, kw_only=True):
    """Parameters of EXEC. `options` is the body of the Engine's exec start request."""

    target: Target
    options: dict[str, Any]


class ConnectParams(msgspec.Struct, frozen=True, kw_only=True):
    """Parameters of CONNECT."""

    target: Target
    port: Annotated[int, msgspec.Meta(ge=1, le=65535)]


class Reply(msgspec.Struct, frozen=True, kw_only=True):
    """The head of the Engine's response. `path_stat` is the header that describes an archive's root."""

    status: Annotated[int, msgspec.Meta(ge=200, le=599)] = 200
    path_stat: Annotated[str, msgspec.Meta(pattern=r"\A[A-Za-z0-9+/=]*\Z", max_length=16384)] = ""


REQUEST = NodeCall("task.request", RequestParams, Reply, timeout=None)
"""One request to the Engine. The manager sends the request's body, and the agent the response's."""
READ = NodeCall("task.read", RequestParams, Reply, timeout=None)
"""Like REQUEST, for responses that a client may follow for long, such as logs."""
EXEC = NodeCall("task.exec", ExecParams, Reply, timeout=None)
"""Starts an exec instance and carries its input and output."""
CONNECT = NodeCall("task.connect", ConnectParams, Reply, timeout=None)
"""One TCP connection inside the task's network namespace."""
