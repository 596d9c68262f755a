"""The API as the dashboard's web server reaches it: each request is made as the user of its session.

No other API accepts a session, so a session allows only the operations that the web server offers.
"""

import asyncio
from collections import Counter
from dataclasses import dataclass
from functools import partial

from aiohttp import web

from swarmpy.api import render
from swarmpy.api.context import ApiContext
from swarmpy.api.errors import ClientErrorLogAdapter, HttpError, error_middleware, log, plain_errors
from swarmpy.api.listeners import Backend
from swarmpy.api.request import MAX_BODY_BYTES
from swarmpy.api.router import Request
from swarmpy.features.dashboard.plan import sessions
from swarmpy.features.users.api.authentication import (
    Authenticator,
    NotServedError,
    access_of,
    check,
    credential_digest,
)
from swarmpy.features.users.api.settings import ListenerSettings
from swarmpy.model import commands as c
from swarmpy.model import user_tokens
from swarmpy.model.audit import Caller
from swarmpy.model.objects import Session, User
from swarmpy.pki.rate_limit import Rate, RateLimiter
from swarmpy.ports import ControlPlane
from swarmpy.ports.audit import current_caller, current_user
from swarmpy.state.cluster_state import ClusterState

SESSION_BYTES = 32
SIGN_INS_PER_USER, SIGN_INS_IN_TOTAL = Rate(burst=10, per_second=1 / 6), Rate(burst=10_000, per_second=1000)
"""Rate limits for sign-ins, because each sign-in writes to the Raft log.

The total is set so high that users cannot exhaust it.
"""
_LIMITS = ListenerSettings()


@dataclass(frozen=True, slots=True, eq=False)
class _Call:
    """A request in progress, which may be a stream."""

    request: Request
    digest: str
    user: User


class SessionApi:
    """A manager's HTTP server for the dashboard's web server. Each connection carries one request."""

    def __init__(self, context: ApiContext, control: ControlPlane, backend: Backend) -> None:
        self._context = context
        self._backend = backend
        self._authenticator = Authenticator(control, context.clock, _LIMITS.leader_seconds)
        self._sign_ins = RateLimiter(SIGN_INS_PER_USER, SIGN_INS_IN_TOTAL)
        self._calls: set[_Call] = set()
        self.http = web.Server(
            partial(error_middleware, handler=self._handle),
            request_factory=partial(Request, loop=asyncio.get_running_loop(), client_max_size=MAX_BODY_BYTES),
            handler_cancellation=True,
            access_log=None,
            logger=ClientErrorLogAdapter(log),
            tcp_keepalive=False,
        )

    def valid_digests(self, state: ClusterState) -> frozenset[str]:
        """Return the hashes of the tokens and sessions that work now."""
        now = self._context.clock.now()
        tokens = (one.digest for user in state.users for one in user.credentials)
        opened = (one.digest for user in state.users for one in user.sessions)
        valid = frozenset(digest for digest in tokens if not check(state, digest, now)[1])
        return valid | {digest for digest in opened if self._valid(state, digest)}

    def enforce(self, state: ClusterState | None) -> None:
        """Abort each request whose session has ended, or whose user's access has changed.

        If `state` is None, all requests are aborted.
        """
        for call in self._calls:
            found = self._valid(state, call.digest) if state else None
            is_same = found is not None and access_of(found[0]) == access_of(call.user)
            if not is_same and call.request.transport is not None:
                call.request.transport.abort()

    async def check(self) -> None:
        """End the requests whose sessions have expired, or all if the leader is out of reach."""
        if not self._calls:
            return
        try:
            state, _ = await self._authenticator.read()
        except NotServedError:
            self.enforce(None)
        else:
            self.enforce(state)

    def _valid(self, state: ClusterState, digest: str) -> tuple[User, Session] | None:
        """Return the session and its user, if it is current and the token that opened it still works."""
        now = self._context.clock.now()
        if not state.has_dashboard or (found := sessions.find(state, digest)) is None:
            return None
        _, refusal = check(state, found[1].token, now)
        return found if sessions.is_current(now, found[1]) and not refusal else None

    async def _handle(self, request: Request) -> web.StreamResponse:
        node = self._context.local.view().node_id
        address = request.headers.get("X-Forwarded-For", "")
        authorization = request.headers.get("Authorization", "")
        current_caller.set(Caller(node=node, address=address))  # each request has a context of its own
        operation = request.method, request.path
        if operation == ("POST", user_tokens.SESSION_PATH):
            return await self._sign_in(authorization, address)
        digest = user_tokens.bearer_digest(authorization)
        state, _ = await self._authenticator.read()
        if (found := self._valid(state, digest)) is None:
            raise HttpError(401, "the session has ended: sign in again")
        user, session = found
        if operation == ("DELETE", user_tokens.SESSION_PATH):
            return await self._submit(c.SignOut(digest=digest), {})
        if operation == ("POST", user_tokens.RENEWAL_PATH):
            return await self._renew(session)
        if operation == ("GET", user_tokens.SESSION_PATH):
            return render.json_response({})
        current_user.set(user)
        current_caller.set(Caller(node=node, user=user.name, user_id=user.id, address=address))
        return await self._serve(_Call(request, digest, user))

    async def _sign_in(self, authorization: str, address: str) -> web.Response:
        token = credential_digest(authorization, b"")
        if not token:
            raise HttpError(401, "this is no user's token: use the one that 'swarmpy user create' printed")
        user, _ = await self._authenticator.login(token, address)
        if self._sign_ins.admit(user.id, self._context.clock.monotonic()):
            raise HttpError(429, f"user {user.name} has signed in too often: try again in a few seconds")
        secret = self._context.entropy.token(SESSION_BYTES).hex()
        now = self._context.clock.now()
        session = Session(digest=user_tokens.digest(secret.encode()), token=token, began_at=now, used_at=now)
        return await self._submit(c.SignIn(session=session), {"session": secret})

    async def _renew(self, session: Session) -> web.Response:
        """Record that the user has interacted with a page, which restarts the session's idle timeout.

        Other requests are no sign of activity, because open pages poll by themselves.
        """
        now = self._context.clock.now()
        if now < session.used_at + sessions.RENEWAL_INTERVAL:
            return render.json_response({})
        return await self._submit(c.RenewSession(digest=session.digest, at=now), {})

    async def _submit(self, command: c.SessionCommand, reply: render.Json) -> web.Response:
        """Submit a command as the node, since no role may change users."""
        with plain_errors():
            await self._context.submit(command)
        return render.json_response(reply)

    async def _serve(self, call: _Call) -> web.StreamResponse:
        counts = Counter(one.user.id for one in self._calls)
        if counts[call.user.id] >= _LIMITS.max_user_connections:
            raise NotServedError(f"user {call.user.name} has too many pages open: close some")
        self._calls.add(call)
        try:
            return await self._backend.serve(call.request)
        finally:
            self._calls.remove(call)
