"""Finds the user behind a credential, and limits and audits failed logins."""

import asyncio
import logging

from swarmpy.api.errors import HttpError
from swarmpy.model import user_tokens
from swarmpy.model.errors import ClusterError
from swarmpy.model.objects import User
from swarmpy.model.objects.users import SUSPENDED
from swarmpy.pki.rate_limit import Rate, RateLimiter, source_key
from swarmpy.ports import Clock, ControlPlane, ManagersView
from swarmpy.ports.audit import log_audit
from swarmpy.state.cluster_state import ClusterState

FAILURES_PER_SOURCE, FAILURES_IN_TOTAL = Rate(burst=10, per_second=1 / 6), Rate(burst=100, per_second=1)
_MESSAGES = {
    "missing": "authentication required: set SWARMPY_TOKEN, or use a context from 'swarmpy user create'",
    "unknown": "invalid token or certificate: it was replaced or its user was removed; ask an admin for a "
    "new one",
    "replaced": "this token or certificate was replaced, and its grace period is over: use the new one",
    "suspended": "this user is suspended, because the cluster was restored: an admin can run 'swarmpy user "
    "resume' on a manager",
    "expired": "this user has expired: an admin can extend it with 'swarmpy user update --expires'",
}


class NotServedError(HttpError):
    """This manager cannot serve the request now, and has done nothing. Another manager may be able to."""

    def __init__(self, message: str) -> None:
        super().__init__(503, message)


def credential_digest(authorization: str, certificate: bytes) -> str:
    """Return the hash of the bearer token or else of the client certificate, or "" if there is neither."""
    scheme, _, token = authorization.strip().partition(" ")
    if scheme.lower() == "bearer" and token.strip().startswith("SWMUSR-"):  # a certificate is no secret
        return user_tokens.digest(token.strip().encode(errors="replace"))
    return user_tokens.digest(certificate) if certificate else ""


def check(state: ClusterState, digest: str, now: int) -> tuple[User | None, str]:
    """Return the credential's user, if it has one, and why it is refused, or "" if it is valid."""
    if user := state.user_with(SUSPENDED + digest):
        return user, "suspended"
    if (user := state.user_with(digest)) is None:
        return None, "unknown" if digest else "missing"
    if 0 < user.expires_at <= now:
        return user, "expired"
    is_replaced = any(one.digest == digest and 0 < one.expires_at <= now for one in user.credentials)
    return user, "replaced" if is_replaced else ""


def access_of(user: User | None) -> object:
    """Return what an open stream depends on, so that it can be ended when that changes."""
    return user and (user.id, user.role, user.stacks, user.grants)


class Authenticator:
    """Checks credentials against the leader's state. `leader_seconds` is how long that may take."""

    def __init__(self, control: ControlPlane, clock: Clock, leader_seconds: float) -> None:
        self._control = control
        self._clock = clock
        self._leader_seconds = leader_seconds
        self._failures = RateLimiter(FAILURES_PER_SOURCE, FAILURES_IN_TOTAL)
        self._suppressed = 0

    async def read(self) -> tuple[ClusterState, ManagersView]:
        """Make a linearizable read. A stale state might still have a removed user. Raises NotServedError."""
        try:
            async with asyncio.timeout(self._leader_seconds):
                return await self._control.read_state_and_managers()
        except ClusterError, TimeoutError:
            raise NotServedError(
                "this manager has no contact with a leader, so it cannot check credentials: try again, or "
                "use another manager"
            ) from None

    async def login(self, digest: str, address: str) -> tuple[User, tuple[ClusterState, ManagersView]]:
        """Return the user, and the read that confirmed it. Raises HttpError.

        The rate limit applies only to credentials that this manager's own state refuses. Failures therefore
        lock nobody out, and beyond the limit they cost neither a read nor a log line.
        """
        _, refusal = check(await self._control.wait_changed(-1), digest, self._clock.now())
        if refusal and self._failures.admit(source_key(address), self._clock.monotonic()):
            self._suppressed += 1
            raise HttpError(429, f"too many failed logins; {_MESSAGES[refusal]}")
        read = await self.read()
        user, refusal = check(read[0], digest, self._clock.now())
        if user is not None and not refusal:
            return user, read
        suppressed = self._suppressed
        self._suppressed = 0
        fields = {"address": address, "reason": refusal, "user": user.name if user else None}
        log_audit("login failed", {**fields, "suppressed": suppressed or None}, logging.WARNING)
        raise HttpError(401, _MESSAGES[refusal])
