"""Admission of receivers, and of the managers' records of what they queue and send."""

import re
from collections.abc import Iterable
from itertools import count

from msgspec.structs import replace

from swarmpy.model import commands as c
from swarmpy.model.errors import AlreadyExists, FailedPrecondition, InvalidArgument, NotFound, OutOfSequence
from swarmpy.model.kinds import RECEIVER
from swarmpy.model.objects import Alert, Notification, Receiver
from swarmpy.model.specs import SECOND
from swarmpy.plan.declaration import ROUTINE, Admitted, Declaration
from swarmpy.state.changes import Delete, Put
from swarmpy.state.cluster_state import ClusterState

MAX_RECEIVERS = 20
MAX_QUEUED = 50
"""Messages that wait for one receiver. Beyond that the oldest are dropped, and counted."""
MIN_BACKOFF = 5 * SECOND
MAX_BACKOFF = 300 * SECOND
LOST_QUORUM = "lost-quorum/cluster"
"""The key of its alert. No leader ever sees that problem, so the alert ends like any other."""
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,62}")


def backoff(failures: int) -> int:
    """Return how long (ns) to wait after this many failed attempts in a row."""
    return min(MIN_BACKOFF << min(failures - 1, 16), MAX_BACKOFF)


def _add(_now: int, state: ClusterState, command: c.AddReceiver) -> Admitted:
    return [Put(_added(state, command.receiver), "receiver added")], c.Result(id=command.receiver.id)


def _remove(_now: int, state: ClusterState, command: c.RemoveReceiver) -> Admitted:
    receiver = _find(state, command.id)
    return [Delete("receiver", receiver.id, "receiver removed")], c.Result(id=receiver.id)


def _record_alerts(_now: int, state: ClusterState, command: c.RecordAlerts) -> Admitted:
    receiver = _find(state, command.id, command.version)
    return _store(receiver, _queued(replace(receiver, alerts=command.alerts), command.messages))


def _claim_delivery(now: int, state: ClusterState, command: c.ClaimDelivery) -> Admitted:
    receiver = _find(state, command.id, command.version)
    return _store(receiver, replace(receiver, sender=command.sender, attempt_at=now))


def _record_delivery(now: int, state: ClusterState, command: c.RecordDelivery) -> Admitted:
    receiver = _find(state, command.id)
    return _store(receiver, _after_delivery(now, receiver, command))


def _record_outage(_now: int, state: ClusterState, command: c.RecordOutage) -> Admitted:
    unaware = (item for item in state.receivers if max(item.last_outage, item.created_at) < command.since)
    return [Put(_with_outage(item, command), "quorum was lost") for item in unaware], c.Result()


def _find(state: ClusterState, key: str, version: int | None = None) -> Receiver:
    if (receiver := state.receivers.get(key)) is None:
        raise NotFound("no such receiver: see 'swarmpy notify ls'")
    if version not in (None, receiver.version):
        raise OutOfSequence
    return receiver


def _store(receiver: Receiver, changed: Receiver) -> Admitted:
    return [] if changed == receiver else [Put(changed, "notifications")], c.Result(id=receiver.id)


def _added(state: ClusterState, receiver: Receiver) -> Receiver:
    if len(state.receivers) >= MAX_RECEIVERS:
        raise FailedPrecondition(f"the cluster has {MAX_RECEIVERS} receivers, which is the limit: remove one")
    if same := next((item for item in state.receivers if item.url == receiver.url), None):
        raise AlreadyExists(f"the receiver {same.name} already has this URL")
    if not receiver.name:
        stem = "-".join(re.findall(r"[a-z0-9]+", receiver.service.lower()))[:50] or "receiver"
        names = (stem if number == 1 else f"{stem}-{number}" for number in count(1))
        return replace(receiver, name=next(name for name in names if state.named(RECEIVER, name) is None))
    if not _NAME.fullmatch(receiver.name):  # not quoted: it may be a misplaced URL
        raise InvalidArgument("invalid name: use up to 63 letters, digits, '_', '.' and '-'")
    if state.named(RECEIVER, receiver.name) is not None:
        raise AlreadyExists(f"the receiver {receiver.name} already exists: remove it, or use another name")
    return receiver


def _queued(receiver: Receiver, messages: Iterable[Notification]) -> Receiver:
    """Append to the queue. Its first message is never dropped, because it may be on its way."""
    queue = (*receiver.queue, *messages)
    excess = max(0, len(queue) - MAX_QUEUED)
    return replace(receiver, queue=queue[:1] + queue[1 + excess :], dropped=receiver.dropped + excess)


def _after_delivery(now: int, receiver: Receiver, command: c.RecordDelivery) -> Receiver:
    if command.number != receiver.sent or not receiver.queue:
        return receiver  # recorded already
    if not command.error:
        receiver = replace(receiver, queue=receiver.queue[1:], sent=receiver.sent + 1, sent_at=now)
        return replace(receiver, sender="", failures=0, error="")
    if command.sender != receiver.sender:
        return receiver  # another manager has taken over
    return replace(receiver, sender="", attempt_at=now, failures=receiver.failures + 1, error=command.error)


def _with_outage(receiver: Receiver, command: c.RecordOutage) -> Receiver:
    receiver = replace(receiver, last_outage=command.since)
    if any(alert.key == LOST_QUORUM for alert in receiver.alerts):
        return receiver
    alert = Alert(key=LOST_QUORUM, name="quorum", critical=True, since=command.since)
    receiver = replace(receiver, alerts=tuple(sorted((*receiver.alerts, alert), key=lambda item: item.key)))
    return receiver if receiver.id in command.told else _queued(receiver, [command.message])


COMMANDS = (
    Declaration(c.AddReceiver, _add),
    Declaration(c.RemoveReceiver, _remove),
    Declaration(c.RecordAlerts, _record_alerts, audit=ROUTINE),
    Declaration(c.ClaimDelivery, _claim_delivery, audit=ROUTINE),
    Declaration(c.RecordDelivery, _record_delivery, audit=ROUTINE),
    Declaration(c.RecordOutage, _record_outage, audit=ROUTINE),
)
