"""Reports lost quorum, which no leader can do.

Managers that find no leader ask each other who has told which receiver, and one of them tells the rest. Once
there is a leader again they record the outage, and the leader reports its end like that of any problem.
"""

import asyncio
import logging
from contextlib import suppress

import msgspec
from msgspec.structs import replace

from swarmpy.features.notifications.manager.delivery import deliver
from swarmpy.features.notifications.manager.journal import Journal
from swarmpy.features.notifications.plan import messages
from swarmpy.features.notifications.plan.admission import LOST_QUORUM, backoff
from swarmpy.features.notifications.port import SEND_TIMEOUT, Messenger, NotificationError
from swarmpy.manager.parts import ManagerContext
from swarmpy.model import decoding
from swarmpy.model.commands import RecordOutage
from swarmpy.model.errors import ClusterError
from swarmpy.model.ids import node_id_of
from swarmpy.model.objects import Receiver
from swarmpy.model.specs import SECOND
from swarmpy.ports import Body, RaftMember, RemoteError, TransportError

logger = logging.getLogger(__name__)

INTERVAL, ASK_TIMEOUT = 2.0, 3.0
DELAY = 30.0
"""Seconds without a leader before that is reported. It exceeds SEND_TIMEOUT, so a manager that starts during
an outage takes no turn while another is still sending.
"""
WITNESS_DELAY = SEND_TIMEOUT + 10
"""Seconds that a manager leaves it to the sender to record the outage: the sender knows best who was told."""


class _Report(msgspec.Struct, frozen=True):
    """The reply to `notify.outage`."""

    has_leader: bool = False
    failures: int | None = None
    """The manager's failed attempts during this outage, or None if it knows no receiver."""
    outage: RecordOutage | None = None


def _is_aware(receiver: Receiver) -> bool:
    """Return whether the receiver has heard of an earlier outage, and not yet of its end."""
    return any(alert.key == LOST_QUORUM for alert in receiver.alerts)


class OutageReporter:
    """Runs on every manager that knows a receiver."""

    def __init__(self, manager: ManagerContext, messenger: Messenger, journal: Journal) -> None:
        self._manager = manager
        self._messenger = messenger
        self._journal = journal
        self._failures = 0
        self._retry_at = 0.0
        self._has_sent = False
        self._kept: set[tuple[str, bool]] = set()

    def report(self) -> Body:
        """Return this manager's part of the reply to `notify.outage`."""
        failures = self._failures if len(self._manager.store.state.receivers) else None
        return {"failures": failures, "outage": msgspec.to_builtins(self._journal.outage)}

    async def run(self) -> None:
        """Watch for the loss and the return of the leader until cancelled."""
        clock = self._manager.clock
        had_leader = True
        since = clock.monotonic()
        while True:
            self._keep_receivers()
            has_leader = self._manager.log.status().leader is not None
            if has_leader != had_leader:
                had_leader = has_leader
                since = clock.monotonic()
            elapsed = clock.monotonic() - since
            if self._journal.outage and self._is_over(self._journal.outage):
                await self._forget()
            if not has_leader and elapsed >= DELAY and len(self._manager.store.state.receivers):
                await self._announce()
            elif has_leader and self._journal.outage and (self._has_sent or elapsed >= WITNESS_DELAY):
                await self._record(self._journal.outage)
            await asyncio.sleep(INTERVAL)

    def _keep_receivers(self) -> None:
        """Take a snapshot when the receivers change, to know them after a restart without quorum."""
        current = {(item.id, _is_aware(item)) for item in self._manager.store.state.receivers}
        if current != self._kept:
            self._kept = current
            self._manager.log.request_snapshot()

    async def _announce(self) -> None:
        manager = self._manager
        voters = [member for member in manager.log.status().members if member.voter]
        others = [member for member in voters if node_id_of(member.id) != manager.node_id]
        answers = zip(others, await asyncio.gather(*map(self._ask, others)), strict=True)
        reports = {node_id_of(member.id): report for member, report in answers if report}
        if manager.log.status().leader or any(report.has_leader for report in reports.values()):
            return
        for report in reports.values():
            await self._learn(report.outage)
        turns = [(report.failures, key) for key, report in reports.items() if report.failures is not None]
        if any(turn < (self._failures, manager.node_id) for turn in turns):
            return  # whoever has failed least goes next, in case one manager cannot reach a receiver
        if self._journal.outage is None:
            state = manager.store.state
            wall = manager.clock.now()
            message = messages.lost_quorum(wall, state, [manager.node_id, *reports], max(len(voters), 1))
            since = 1 + max(wall, state.at, *(receiver.last_outage for receiver in state.receivers))
            await self._learn(RecordOutage(since=since, message=message))
        if manager.clock.monotonic() >= self._retry_at:
            self._has_sent = True
            if not all(await asyncio.gather(*map(self._tell, manager.store.state.receivers))):
                self._failures += 1
                self._retry_at = manager.clock.monotonic() + backoff(self._failures) / SECOND

    async def _ask(self, member: RaftMember) -> _Report | None:
        try:
            reply = await self._manager.transport.call(
                member.address, "notify.outage", {}, timeout=ASK_TIMEOUT
            )
            return decoding.convert(reply, _Report)
        except RemoteError as error:
            is_removed = error.code == "PermissionDenied"  # the cluster has gone on without this manager
            return _Report(has_leader=True) if is_removed else None
        except TransportError, msgspec.ValidationError:
            return None

    async def _learn(self, outage: RecordOutage | None) -> None:
        """Merge what another manager knows, or what this one has just done, into the journal."""
        if outage is None or self._is_over(outage):
            return
        known = self._journal.outage or outage
        merged = replace(
            min(known, outage, key=lambda item: item.since), told=tuple(sorted({*known.told, *outage.told}))
        )
        if merged != self._journal.outage:
            self._journal.outage = merged
            await self._journal.save()

    def _is_over(self, outage: RecordOutage) -> bool:
        return any(receiver.last_outage >= outage.since for receiver in self._manager.store.state.receivers)

    async def _tell(self, receiver: Receiver) -> bool:
        """Return whether the receiver knows of the outage now."""
        outage = self._journal.outage
        assert outage is not None
        if receiver.id in outage.told or _is_aware(receiver):
            return True
        try:
            await deliver(self._messenger, receiver, outage.message, self._failures)
        except NotificationError as error:
            logger.warning("notification failed, retrying: receiver=%s error=%r", receiver.name, str(error))
            return False
        await self._learn(replace(outage, told=(receiver.id,)))
        return True

    async def _record(self, outage: RecordOutage) -> None:
        with suppress(ClusterError):
            await self._manager.control.submit(outage)
            await self._forget()

    async def _forget(self) -> None:
        self._journal.outage = None
        self._failures = 0
        self._retry_at = 0.0
        self._has_sent = False
        await self._journal.save()
