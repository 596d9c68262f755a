"""The leader queues messages for each receiver and sends them in order.

A delivery is claimed in the cluster state first. It then outlives the term: its sender records the outcome
through whichever manager leads by then, and that one leaves the receiver alone in the meantime.
"""

import asyncio
import logging
from contextlib import suppress

from swarmpy.features.notifications.manager.delivery import deliver
from swarmpy.features.notifications.manager.journal import Journal
from swarmpy.features.notifications.plan import alerts
from swarmpy.features.notifications.plan.admission import backoff
from swarmpy.features.notifications.plan.timers import Timers
from swarmpy.features.notifications.port import SEND_TIMEOUT, Messenger, NotificationError
from swarmpy.manager.parts import ManagerContext
from swarmpy.model.commands import ClaimDelivery, RecordDelivery
from swarmpy.model.errors import ClusterError, NotFound
from swarmpy.model.ids import node_id_of
from swarmpy.model.objects import Receiver
from swarmpy.model.specs import SECOND
from swarmpy.plan.problem_types import Facts
from swarmpy.plan.problems.registry import find_problems
from swarmpy.plan.problems.services import StatusCache
from swarmpy.streams.task_group import TaskGroup

logger = logging.getLogger(__name__)

INTERVAL = 2.0
"""Seconds between evaluations."""
CLAIM_TIME = int(SEND_TIMEOUT + 20) * SECOND
"""How long a leader waits for the outcome of a claimed delivery before it sends the message itself."""


class Notifier:
    """Plans and sends while this manager leads. Each delivery is a task of `group`."""

    def __init__(
        self, manager: ManagerContext, messenger: Messenger, journal: Journal, group: TaskGroup
    ) -> None:
        self._manager = manager
        self._messenger = messenger
        self._journal = journal
        self._group = group
        self._busy: set[str] = set()
        """The IDs of the receivers with a delivery under way."""

    async def run(self) -> None:
        """Run until cancelled."""
        for key, number in list(self._journal.delivered.items()):
            self._busy.add(key)
            self._group.create_task(self._record(key, number, ""), name="notification")
        while True:
            await self._manager.writer.ready.wait()
            await self._lead(self._manager.log.status().term)

    async def _lead(self, term: int) -> None:
        manager = self._manager
        cache = StatusCache()
        timers = Timers(manager.writer.now(), manager.writer.now())
        while manager.writer.ready.is_set() and manager.log.status().term == term:
            if len(manager.store.state.receivers):
                timers = await self._plan(cache, timers)
            for receiver in manager.store.state.receivers:
                if receiver.id not in self._busy and self._is_due(receiver, timers.started):
                    self._busy.add(receiver.id)
                    self._group.create_task(self._deliver(receiver), name="notification")
            await asyncio.sleep(INTERVAL)

    async def _plan(self, cache: StatusCache, timers: Timers) -> Timers:
        manager = self._manager
        state = manager.store.state
        now = manager.writer.now()
        for _ in cache.refresh(now, state):
            await asyncio.sleep(0)
        reachable = frozenset(map(node_id_of, manager.log.status().reachable))
        facts = Facts(now, manager.clock.now(), state, manager.node_id, reachable, cache.statuses)
        problems = find_problems(facts, manager.rules, superseded=True)
        timers = timers.observe(now, problems)
        for receiver in state.receivers:
            if command := alerts.plan(facts, problems, timers, receiver):
                with suppress(ClusterError):  # the next evaluation decides again
                    await manager.writer.submit(command)
        return timers

    def _is_due(self, receiver: Receiver, leading_since: int) -> bool:
        now = self._manager.writer.now()
        if not receiver.queue:
            return False
        if receiver.sender:
            return now >= max(receiver.attempt_at, leading_since) + CLAIM_TIME
        return not receiver.failures or now >= receiver.attempt_at + backoff(receiver.failures)

    async def _deliver(self, receiver: Receiver) -> None:
        claim = ClaimDelivery(id=receiver.id, version=receiver.version, sender=self._manager.node_id)
        try:
            await self._manager.writer.submit(claim)
        except ClusterError:
            self._busy.discard(receiver.id)
            return
        failure = ""
        try:
            await deliver(self._messenger, receiver, receiver.queue[0], receiver.failures)
        except NotificationError as error:
            failure = str(error)
            if failure != receiver.error:
                logger.warning("notification failed, retrying: receiver=%s error=%r", receiver.name, failure)
        else:
            self._journal.delivered[receiver.id] = receiver.sent
            await self._journal.save()
        await self._record(receiver.id, receiver.sent, failure)

    async def _record(self, key: str, number: int, error: str) -> None:
        command = RecordDelivery(id=key, number=number, sender=self._manager.node_id, error=error)
        while True:
            try:
                await self._manager.control.submit(command)
                break
            except NotFound:
                break
            except ClusterError:
                await asyncio.sleep(INTERVAL)
        if self._journal.delivered.pop(key, None) is not None:
            await self._journal.save()
        self._busy.discard(key)
