"""The agent's end of its one session with the leader: finding the leader, beating, reporting, listening.

Statuses are kept until the leader acknowledged them, latest per task; a fresh session begins with all of
them, so nothing is lost with a leader. What does not belong here: what to do with assignments (tasks/worker.py).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager, suppress

from msgspec.structs import replace

from swarmpy.model import messages as m
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Description, TaskStatus
from swarmpy.ports import Channel, Entropy, RefusedError, Wire, WireError

logger = logging.getLogger(__name__)

GATHER = 0.05
"""Seconds for which new statuses are gathered into one message."""
PASSING = frozenset({TaskState.ACCEPTED, TaskState.PREPARING, TaskState.STARTING})
"""States that nobody waits for..."""
GATHER_PASSING = 1.0
"""...so that they are gathered for longer: each message is a write of the managers' log."""
AT_MOST = 1000
"""Statuses in one message."""
UNDER_WAY = 4
"""Messages with statuses that the leader has not acknowledged, at most: while its log is slow, statuses are
gathered, and the leader goes on reading what else this node says."""
FIRST_PAUSE, LAST_PAUSE = 0.1, 2.0
"""Seconds between attempts to find the leader; doubling, with jitter."""
SILENCE = 3.0
"""Beats without an answer after which the session is given up."""
DIAL = 2.0
"""Seconds for opening a session."""
LOOK, STEADY = 0.5, 3
"""Seconds between looks where this node is, and how many in a row must find it at the same new place: a cable
that was out for a moment changes nothing."""

GONE = "revoked"
UNKNOWN = "NotFound"


class NodeRemovedError(Exception):
    """The cluster does not know this node any more."""


@asynccontextmanager
async def _ending(channel: Channel) -> AsyncGenerator[None, None]:
    """When this half of the session ends, all of it does: one that beats and does not report would lie."""
    try:
        with suppress(WireError):
            yield
    finally:
        await channel.close()


class Session:
    """See the file's charter. `on_message` hears what the leader says; `all_statuses` is asked when a
    session begins. `door` returns the address at which this node reaches its own manager, or "" to use the
    advertised one. `lost` returns the addresses of unreachable overlay peers, sent with each heartbeat."""

    def __init__(  # noqa: PLR0913  ports and callbacks
        self,
        node_id: str,
        wire: Wire,
        entropy: Entropy,
        managers: list[tuple[str, str]],
        address: Callable[[], str],
        describe: Callable[[], Description],
        on_message: Callable[[m.Down], None],
        all_statuses: Callable[[], list[tuple[str, TaskStatus]]],
        *,
        door: Callable[[], str] = str,
        lost: Callable[[], tuple[str, ...]] = tuple,
    ) -> None:
        self._door, self._lost = door, lost
        self._node_id, self._wire, self._entropy, self._address = node_id, wire, entropy, address
        self._describe, self._on_message, self._all_statuses = describe, on_message, all_statuses
        self.managers = managers
        self.connected = False
        self.unknown = ""
        """What a leader said that does not know this node; "" while none does."""
        self._dialled = self._reached = ""
        """Where a leader was reached the last time: it may have told an address by which it is not."""
        self._told = ""
        self._pending: dict[str, TaskStatus] = {}
        self._sent: dict[int, dict[str, TaskStatus]] = {}
        self._number = 0
        self._held_back = False
        """Whether statuses wait for an acknowledgement of earlier ones."""
        self._news = asyncio.Event()
        self._passing: asyncio.TimerHandle | None = None
        self._seq = 0
        self._applied = self._said = 0
        self._parts: tuple[m.Assigned, ...] = ()
        """Tasks of assignments that go on."""
        self._heard = 0.0
        self._beat, self._welcomed = 1.0, asyncio.Event()
        self._new_pace = asyncio.Event()
        self._redescribe = False

    def report(self, task_id: str, status: TaskStatus) -> None:
        """A new status; replaces an older one that is not acknowledged yet."""
        self._pending[task_id] = status
        if status.state not in PASSING:
            self._news.set()
        elif self._passing is None or self._passing.when() <= asyncio.get_running_loop().time():
            self._passing = asyncio.get_running_loop().call_later(GATHER_PASSING, self._news.set)

    def applied(self, seq: int) -> None:
        """The kernel is as all tables up to this sequence number of the present session say."""
        if self.connected and seq > self._applied:  # an earlier session's number says nothing in this one
            self._applied = seq
            self._news.set()

    def update_managers(self, managers: tuple[m.Manager, ...]) -> None:
        """Replace the list of known managers, unless the new one is empty."""
        if managers:
            self.managers = [(one.node_id, one.address) for one in managers]

    def describe_again(self) -> None:
        """The node's description changed."""
        self._redescribe = True
        self._news.set()

    async def run(self) -> None:
        """Hold a session until cancelled. Raises NodeRemovedError."""
        pause = FIRST_PAUSE
        while True:
            for address in self._candidates():
                if await self._try(address):
                    pause = FIRST_PAUSE
                    break
            await asyncio.sleep(pause * self._entropy.uniform(0.5, 1.0))
            pause = min(2 * pause, LAST_PAUSE)

    def _candidates(self) -> list[str]:
        addresses = [(self._door() or at) if one == self._node_id else at for one, at in self.managers if at]
        if len(addresses) > 1:
            shift = int(self._entropy.uniform(0, len(addresses)))
            addresses = addresses[shift:] + addresses[:shift]
        return addresses if self._reached in ("", *addresses) else [*addresses, self._reached]

    async def _try(self, address: str) -> bool:
        """A session with the manager at the address, or with the leader that it points to; whether there
        was one."""
        tried: set[str] = set()
        while address and address not in tried:
            tried.add(address)
            try:
                return await self._hold(address)
            except RefusedError as refused:
                self._check_gone(refused)
                if refused.code != "NotLeader":
                    again, self.unknown = self.unknown, refused.message if refused.code == UNKNOWN else ""
                    level = logging.DEBUG if again == refused.message else logging.INFO
                    logger.log(level, "manager at %s refused the session: %s", address, refused.message)
                    return False
                address = str(refused.data.get("leader") or "")
            except WireError as error:
                logger.debug("no session with %s: %s", address, error)
                return False
        return False

    @staticmethod
    def _check_gone(refused: RefusedError) -> None:
        if GONE in (refused.code, refused.data.get("reason")):
            raise NodeRemovedError(refused.message)

    async def _hold(self, address: str) -> bool:
        self._told, self._dialled = self._address(), address
        loop = asyncio.get_running_loop()
        hello = m.Hello(node_id=self._node_id, description=self._describe(), address=self._told)
        channel = await self._wire.open(address, "session", m.to_body(hello), timeout=DIAL)
        self._heard, self._seq, self._sent = loop.time(), 0, {}
        self._applied, self._said, self._parts = 0, 0, ()
        self._welcomed.clear()
        work = self._beats(channel), self._reports(channel), self._stays(channel)
        helpers = [asyncio.ensure_future(one) for one in work]
        try:
            while True:
                message = m.down_from(await channel.recv())
                self._heard = loop.time()
                if message is not None and not self._take(message):
                    return self.connected
        except RefusedError:
            raise
        except (WireError, ValueError) as error:
            logger.info("the session with %s ended: %s", address, error)
            return self.connected
        finally:
            self.connected = False
            for helper in helpers:
                helper.cancel()
            await asyncio.gather(*helpers, return_exceptions=True)
            await channel.close()

    def _take(self, message: m.Down) -> bool:
        """Take in one message; False ends the session."""
        match message:
            case m.Welcome():
                self.connected, self.unknown, self._reached = True, "", self._dialled
                self._beat = message.beat_seconds
                self._welcomed.set()
                self._pending = {**dict(self._all_statuses()), **self._pending}
                self._news.set()
                self.update_managers(message.managers)
            case m.Cluster():
                self._keep_pace(message.beat_seconds)
                self.update_managers(message.managers)
            case m.Assignments() | m.Networks():
                if message.seq != self._seq + 1:
                    logger.warning("message %d came after %d: reconnecting", message.seq, self._seq)
                    return False
                self._seq = message.seq
                if isinstance(message, m.Assignments):
                    self._parts += message.tasks
                    if message.more:
                        return True
                    message, self._parts = replace(message, tasks=self._parts), ()
            case m.Acknowledged():
                self._acknowledged(message.number)
            case m.Goodbye() if message.removed:
                raise NodeRemovedError(message.reason)
            case m.Goodbye():
                return False
        self._on_message(message)
        return True

    def _acknowledged(self, number: int) -> None:
        for key, status in self._sent.pop(number, {}).items():
            if self._pending.get(key) == status:
                del self._pending[key]
        if self._held_back:
            self._news.set()

    def _keep_pace(self, seconds: float) -> None:
        """Another pace begins with a beat at once, by which the leader knows that it is kept."""
        if seconds not in (0, self._beat):
            self._beat = seconds
            self._new_pace.set()

    async def _beats(self, channel: Channel) -> None:
        loop = asyncio.get_running_loop()
        async with _ending(channel):
            # The welcome says how often; the leader before may have wanted less.
            with suppress(TimeoutError):
                async with asyncio.timeout(self._beat):
                    await self._welcomed.wait()
            while True:
                with suppress(TimeoutError):
                    async with asyncio.timeout(self._beat):
                        await self._new_pace.wait()
                self._new_pace.clear()
                if loop.time() - self._heard > SILENCE * self._beat and not channel.arriving:
                    logger.info("the leader is silent: looking for another")
                    break
                await channel.send(m.to_body(m.Beat(seq=self._seq, lost=self._lost(), pace=self._beat)))

    async def _stays(self, channel: Channel) -> None:
        """End the session once this node is elsewhere. The connection may be dead with the old address, which
        does not show, and a node that is silent for long is taken for lost."""
        before, steady = self._told, 0
        async with _ending(channel):
            while steady < STEADY:
                await asyncio.sleep(LOOK)
                here = self._address()
                steady = 0 if here in ("", self._told) else steady + 1 if here == before else 1
                before = here
            logger.info("this node has another address: connecting anew to tell it")

    async def _reports(self, channel: Channel) -> None:
        async with _ending(channel):
            while True:
                await self._news.wait()
                await self._send_applied(channel)
                await asyncio.sleep(GATHER)
                self._news.clear()
                if not self.connected:
                    continue
                await self._send_applied(channel)
                if self._redescribe:
                    self._redescribe = False
                    await channel.send(m.to_body(m.Describe(description=self._describe())))
                await self._send_statuses(channel)

    async def _send_applied(self, channel: Channel) -> None:
        """A task may wait for this answer before it stops: it is sent without gathering."""
        if self.connected and self._applied > self._said:
            self._said = self._applied
            await channel.send(m.to_body(m.Applied(seq=self._said)))

    async def _send_statuses(self, channel: Channel) -> None:
        if self._passing is not None:  # they go along
            self._passing.cancel()
            self._passing = None
        under_way = {key: status for sent in self._sent.values() for key, status in sent.items()}
        fresh = [(key, status) for key, status in self._pending.items() if under_way.get(key) != status]
        parts, room = range(0, len(fresh), AT_MOST), UNDER_WAY - len(self._sent)
        self._held_back = len(parts) > room
        for start in parts[:room]:
            items = tuple(fresh[start : start + AT_MOST])
            self._number += 1
            self._sent[self._number] = dict(items)
            await channel.send(m.to_body(m.Statuses(number=self._number, items=items)))
