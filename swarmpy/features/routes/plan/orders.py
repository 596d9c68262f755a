"""When certificates are requested, renewed, retried and forgotten. Times are wall-clock ns.

The limits stay below those of Let's Encrypt: 5 failed validations per name and hour, 5 certificates per name
and week, and 300 orders per account in 3 hours.
"""

from dataclasses import dataclass, field
from functools import lru_cache
from typing import Literal

from msgspec.structs import replace

from swarmpy.features.routes.plan import certificates
from swarmpy.model.kinds import SECRET
from swarmpy.model.labels.routes import INTERNAL
from swarmpy.model.objects import Certificate, OrderFailure
from swarmpy.model.specs import SECOND
from swarmpy.plan.types import earliest
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.table import Table, TableChange

MINUTE, HOUR, DAY = 60 * SECOND, 3600 * SECOND, 24 * 3600 * SECOND
NAME_ORDERS, NAME_WINDOW = 4, HOUR
ACCOUNT_ORDERS, ACCOUNT_WINDOW = 250, 3 * HOUR
RESERVED_ORDERS = 125
"""The part of ACCOUNT_ORDERS that is reserved for names whose last order did not fail."""
MIN_RENEWAL_GAP = 7 * DAY // 4
"""The least time from receiving a certificate to renewing it, unless a third of its lifetime is shorter. This
holds even if the leader's clock or the CA's renewal information says that a new certificate is due.
"""
SUGGESTION_INTERVAL = 12 * HOUR
MAX_CHECK_DELAY, MAX_RETRY_AFTER = 5 * MINUTE, 8 * DAY
ORDER_DELAYS = ((1, MINUTE), (2, 4 * MINUTE), (3, 16 * MINUTE), (27, HOUR), (147, 6 * HOUR))
"""Pairs of a number of failed orders, and the delay that applies up to that number. After more failures, the
delay is a day.

The first retries come soon, because validation can fail by chance, as when one of a name's addresses is down.
The later ones are rare, because Let's Encrypt pauses a name that fails more often than daily for a long time.
"""
UNCHECKED_DELAY = 10 * SECOND
"""How long proxies get to start before a first order without the self-check."""
MAX_ERROR_LENGTH = 600

Action = Literal["record", "forget", "import", "sign", "order", "continue", "ask", "check"]
"""What a step does. `record` stores the object, and `forget` deletes it. `import` reads its secret, and
`sign` signs it with the internal CA. `order` places an ACME order, and `continue` continues the open one.
`ask` asks the CA when to renew, and checks the DNS provider. `check` repeats that check after a failure.
"""


@dataclass(frozen=True, slots=True)
class Step:
    """The next thing to do about a certificate, and from when."""

    action: Action
    certificate: Certificate
    at: int = 0

    @property
    def queue(self) -> str:
        """The queue in which the step waits for its turn. Names that keep failing, often slowly, have a queue
        of their own, so that they delay no other names.
        """
        if self.action not in ("order", "continue", "ask"):
            return "local"
        return "failing" if self.certificate.failure else "remote"


def plan(now: int, state: ClusterState) -> tuple[list[Step], int | None]:
    """Return the steps that are due, longest waiting first, and when the next one will be."""
    needed = certificates.needed(state)
    steps = [step for item in needed.values() if (step := next_step(now, state, item))]
    for item in state.certificates:
        successor = needed.get(item.host)
        in_use = successor and (successor.id == item.id or certificates.served(state, successor) is item)
        if not in_use:
            steps.append(Step("forget", item, _forget_at(item)))
    due = sorted((step for step in steps if step.at <= now), key=lambda step: step.at)
    return due, earliest(step.at for step in steps if step.at > now)


def next_step(now: int, state: ClusterState, item: Certificate) -> Step | None:
    """Return the next step for a certificate that a route needs, or None if there is nothing to wait for."""
    if certificates.obstacle(state, item):
        return None
    if (secret := certificates.secret_of(state, item)) is not None:
        return None if item.source == secret.id else Step("import", item)
    if item.issuer == INTERNAL:
        return Step("sign", item, renewal_time(now, item))
    if not item.version:
        return Step("record", item)
    if item.order:
        return Step("continue", item, _retry_time(now, state, item))
    retry_at = _retry_time(now, state, item)
    if item.failure and item.failure.checks and max(now, retry_at) < renewal_time(now, item):
        return Step("check", item, retry_at)
    at = max(renewal_time(now, item), retry_at)
    if at <= now or item.failure or not item.chain:
        at = max(at, _first_time(now, state, item), allowed_time(now, state, item))
    ask_at = item.suggested_at + SUGGESTION_INTERVAL if item.suggested_at <= now else now
    if item.chain and item.failure is None and max(now, ask_at) < at:
        return Step("ask", item, ask_at)
    return Step("order", item, at)


def renewal_time(now: int, item: Certificate) -> int:
    """Return when to renew: at the time that the CA suggests, or else when a third of the lifetime is left.
    For a lifetime below 10 days, it is when half is left.
    """
    if not item.chain:
        return 0
    lifetime = item.not_after - item.not_before
    usual = item.not_after - lifetime // (3 if lifetime >= 10 * DAY else 2)
    at = min(item.suggested_renewal or usual, item.not_after - lifetime // 10)
    if item.received_at > now:  # the clock was ahead, and has been corrected
        return now if item.issuer == INTERNAL and item.not_before > now else at
    return max(at, item.received_at + min(lifetime // 3, MIN_RENEWAL_GAP))


def allowed_time(now: int, state: ClusterState, item: Certificate) -> int:
    """Return when the limits for the name and the account allow another order."""
    stored = _Stored(state.certificates.history[-1], state.certificates)
    limit = ACCOUNT_ORDERS - RESERVED_ORDERS if item.failure and item.failure.orders else ACCOUNT_ORDERS
    failed = [at for at in item.ordered_at if at > item.received_at]
    return max(
        _window_end(now, failed, NAME_ORDERS, NAME_WINDOW),
        _account_window_end(now, stored, item.issuer, limit),
    )


@dataclass(frozen=True, slots=True)
class _Stored:
    """The stored certificates as a cache key. Their table's last change identifies them."""

    change: TableChange
    table: Table[Certificate] = field(compare=False)


@lru_cache(maxsize=4)
def _account_window_end(now: int, stored: _Stored, issuer: str, limit: int) -> int:
    """Cached, because one plan asks this for each name that lacks a certificate."""
    times = [at for one in stored.table if one.issuer == issuer for at in one.ordered_at]
    return _window_end(now, times, limit, ACCOUNT_WINDOW)


def _window_end(now: int, times: list[int], limit: int, window: int) -> int:
    recent = sorted(at for at in times if abs(now - at) < window)
    return recent[-limit] + window if len(recent) >= limit else 0


def _first_time(now: int, state: ClusterState, item: Certificate) -> int:
    account = certificates.account_of(state)
    checked = account is not None and account.self_check
    # `created_at` is cluster time, which may be ahead of the wall clock for good.
    return 0 if checked or item.created_at > now + UNCHECKED_DELAY else item.created_at + UNCHECKED_DELAY


def _retry_time(now: int, state: ClusterState, item: Certificate) -> int:
    failure = item.failure
    if failure is None or failure.at > now + HOUR:  # the clock was ahead, and has been corrected
        return 0
    if failure.settings != _settings(state):
        return failure.blocked_until
    if failure.checks:
        delay = min(SECOND << min(failure.checks, 10), MAX_CHECK_DELAY)
    else:
        delay = next((delay for count, delay in ORDER_DELAYS if failure.orders <= count), DAY)
    at = failure.at + delay
    if item.not_after > failure.at:  # try a few more times before a short-lived certificate expires
        at = min(at, failure.at + max((item.not_after - failure.at) // 4, HOUR))
    return max(at, failure.blocked_until)


def _settings(state: ClusterState) -> str:
    account = certificates.account_of(state)
    secret = state.named(SECRET, account.dns_secret) if account else None
    return f"{account.revision if account else 0}/{secret.id if secret else ''}"


def _forget_at(item: Certificate) -> int:
    """Return the time from which an unused certificate may be deleted.

    An ACME certificate is kept until it expires, so that deploying a route again costs no order.
    """
    if not certificates.is_acme(item):
        return 0
    blocked = item.failure.blocked_until if item.failure else 0
    return max(item.not_after, blocked, *(at + ACCOUNT_WINDOW for at in item.ordered_at))


def ordering(now: int, item: Certificate) -> Certificate:
    """Return the certificate with one more order counted."""
    recent = (at for at in item.ordered_at if abs(now - at) < ACCOUNT_WINDOW)
    return replace(item, ordered_at=(*recent, now))


def issued(now: int, item: Certificate, chain: str, key: str, period: tuple[int, int]) -> Certificate:
    """Return the certificate with its new chain, and no order or failure."""
    return replace(
        item,
        chain=chain,
        key=key,
        not_before=period[0],
        not_after=period[1],
        received_at=now,
        suggested_renewal=0,
        suggested_at=0,
        order="",
        order_key="",
        failure=None,
    )


def failed(
    now: int,
    state: ClusterState,
    item: Certificate,
    message: str,
    *,
    check: bool = False,
    final: bool = True,
    retry_after: float = 0.0,
) -> Certificate:
    """Return the certificate after a failed self-check (`check`) or order. `state` is that of the attempt."""
    settings = _settings(state)
    last = item.failure
    checks, orders = (last.checks, last.orders) if last and last.settings == settings else (0, 0)
    failure = OrderFailure(
        message="".join(char if char.isprintable() else " " for char in message[:MAX_ERROR_LENGTH]),
        at=now,
        checks=checks + 1 if check else 0,
        orders=orders if check else orders + 1,
        blocked_until=now + int(min(retry_after * SECOND, MAX_RETRY_AFTER)) if retry_after else 0,
        settings=settings,
    )
    return replace(item, failure=failure, order="", order_key="") if final else replace(item, failure=failure)
