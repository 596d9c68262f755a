"""The caller's identity, and audit log lines for API requests.

A request that submits a command is logged by the leader. Any other request that may change something is
logged here when it ends, as `API request served`, unless its handler calls `audit` to log the route's phrase.
"""

import asyncio
import pwd
import socket
import struct
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from dataclasses import dataclass
from pathlib import Path

from aiohttp import web

from swarmpy.model.audit import Caller
from swarmpy.plan.api_socket import task_of_listener
from swarmpy.ports import LocalNode
from swarmpy.ports.audit import current_caller, current_user, log_audit

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]

SERVED = "API request served"
"""The phrase of the default line."""
UNAUDITED = ()
"""The audit setting for POST routes that only read, or that concern one Engine's containers, like requests
tunnelled to it.
"""

_PEER_CREDENTIALS = struct.Struct("iII")
_NO_LOGIN = 2**32 - 1
_user_names: dict[int, str] = {}


@dataclass(slots=True)
class _Scope:
    """The audit state of one request. The tasks that its handler starts share it."""

    local: LocalNode
    phrase: str
    logged: bool = False


_scope: ContextVar[_Scope] = ContextVar("audit_scope")


async def caller_of(request: web.Request) -> Caller:
    """Return who sent the request: the process at the other end of the socket, and its task if it has one."""
    if (known := current_caller.get()) is not None:
        return known
    node = _scope.get().local.view().node_id
    connection = request.get_extra_info("socket")
    if connection is None:  # the client has disconnected
        return Caller(node=node)
    credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _PEER_CREDENTIALS.size)
    pid, uid, _ = _PEER_CREDENTIALS.unpack(credentials)
    if task := task_of_listener(str(request.get_extra_info("sockname"))):
        return Caller(node=node, uid=uid, pid=pid, task=task)  # the host's user names do not apply to it
    login_uid = _login_uid(pid)
    login = "" if login_uid in (uid, _NO_LOGIN) else await _user_name(login_uid) or str(login_uid)
    return Caller(node=node, uid=uid, user=await _user_name(uid), login=login, pid=pid)


async def audit(request: web.Request, phrase: str = "", /, **fields: object) -> None:
    """Log `phrase: key=value ...` and the caller, in place of the request's default line.

    The route declares the phrase: pass `phrase` only to choose among several. Pass no secret,
    environment or command-line argument.
    """
    skip_default_line()
    log_audit(phrase or _scope.get().phrase, fields | (await caller_of(request)).fields())


def skip_default_line() -> None:
    """Declare that the current request is logged elsewhere, or changes nothing."""
    if (scope := _scope.get(None)) is not None:
        scope.logged = True


def with_audit(local: LocalNode, phrases: tuple[str, ...], handler: Handler) -> Handler:
    """Wrap the handler of a route with `phrases`, so that it knows its caller and is audited by default."""

    async def audited(request: web.Request) -> web.StreamResponse:
        scope = _Scope(local, phrases[0] if phrases else SERVED, logged=not phrases)
        _scope.set(scope)  # each request has a task, and so a context, of its own
        if current_user.get() is None:  # the TLS listener has set its own
            current_caller.set(None)
        if request.method in ("GET", "HEAD"):
            return await handler(request)
        current_caller.set(await caller_of(request))
        status: int | str | None = None
        try:
            response = await handler(request)
            status = response.status if response.status < 400 else None
        except asyncio.CancelledError, ConnectionError:
            status = "interrupted"
            raise
        finally:
            if status is not None and not scope.logged:
                line = {"method": request.method, "path": request.path, "status": status}
                await audit(request, SERVED, **line)
        return response

    return audited


def _login_uid(pid: int) -> int:
    """Return the UID with which the process's session logged in. sudo and su do not change it."""
    try:
        return int(Path(f"/proc/{pid}/loginuid").read_bytes())
    except OSError, ValueError:
        return _NO_LOGIN


async def _user_name(uid: int) -> str:
    """Return a user's name, or "" if it has none. The first lookup is in a thread, as it may query LDAP."""
    if uid not in _user_names:
        try:
            _user_names[uid] = (await asyncio.to_thread(pwd.getpwuid, uid)).pw_name
        except KeyError:
            return ""
    return _user_names[uid]
