"""A manager's seat in the log, as its node sees it: taking it, keeping it, giving it up.

What belongs here: what the node remembers of the seat, whose word makes it forget the log. What does not:
taking part (manager/), the leader's side (manager/membership/roles), how seats are called (model/ids).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress

from swarmpy.manager.membership.reachability import UNREACHED
from swarmpy.manager.membership.roles import SEAT_SPENT, STRANGE_LOG, UNSEATED
from swarmpy.model import messages as m
from swarmpy.model.ids import seat_id
from swarmpy.node.record import LOG_FOLDERS, UNHEARD, Remembered
from swarmpy.ports import Body, Log, LogError, LogRole, LogStatus, RefusedError, WireError

logger = logging.getLogger(__name__)

RETRY = 1.0
"""Seconds between attempts to take the seat."""
CHECK = 5.0
"""Seconds between looks whether it is kept still."""
WORDS = 100
"""So many of the last roles are remembered."""


class Seat:
    """See the file's charter. `address()` is how others dial this manager; `ask(body)` asks the leader for
    the seat (`control.join_raft`)."""

    def __init__(
        self, kept: Remembered, address: Callable[[], str], ask: Callable[[Body], Awaitable[Body]]
    ) -> None:
        self._kept, self._address, self._ask = kept, address, ask
        self.taken = asyncio.Event()
        """Set once the seat is taken, and where none is needed."""
        self.lost = False
        """Whether this node needs another seat: its log is to be given up."""
        self._strange = self._outdated = False
        self._unreached = ""
        self._newest = 0

    @property
    def problem(self) -> str:
        """Why the node has no seat, or not at its address, where that needs an operator; "" otherwise."""
        return UNSEATED if self._strange or self._outdated else self._unreached

    @property
    def id(self) -> str:
        """The id of the seat in the log."""
        return seat_id(self._kept.now.node_id, self._kept.now.seat)

    async def keep(self, log: Log, held: Callable[[], bool]) -> None:
        """Ask the leader for the seat until it is taken, and whenever it may be lost, while it is `held`:
        who was demoted and promoted again while it was away needs another one, and is told so (`lost`)."""
        while held() and not self.lost:
            status = log.status()
            role = status.role
            if role in (LogRole.LEADER, LogRole.FOLLOWER):
                self.taken.set()
                if status.leader:
                    self._strange = False
                    await self._stay(log, status)
            elif role is not LogRole.STOPPED:
                await self._take(log)
            soon = role in (LogRole.LEARNER, LogRole.STOPPED) or (
                role is LogRole.FOLLOWER and not status.leader
            )
            await asyncio.sleep(RETRY if soon else CHECK)
        self.taken.set()

    async def _take(self, log: Log) -> None:
        lineage, seat = log.lineage, self.id
        try:
            await self.remember(log)
            kept = self._kept.now
            await self._ask(
                {"node_id": kept.node_id, "seat": seat, "address": self._address(), "lineage": lineage}
            )
        except RefusedError as refused:
            logger.info("no seat among the managers yet: %s", refused.message)
            still = (seat, lineage) == (self.id, log.lineage)  # not one given up, or a log begun, meanwhile
            if still and log.status().role is not LogRole.STOPPED:  # a stopped one does not say whose it is
                self._refused(refused)
        except (OSError, WireError, LogError) as error:
            logger.info("no seat among the managers yet: %s", error)
        else:
            self._strange, self._unreached = False, ""
            self.taken.set()

    def _refused(self, refused: RefusedError) -> None:
        """The log is given up where its seat was, or where it is of another history and somebody made this
        node a manager anew since it took that seat. What the leader only remembers is no reason."""
        kept = self._kept.now
        self._strange = refused.code == STRANGE_LOG
        self._unreached = refused.message if refused.code == UNREACHED else ""
        self._newest = int(refused.data.get("seat") or 0)
        anew = kept.seat_word not in (UNHEARD, kept.words[-1] if kept.words else UNHEARD)
        if refused.code == SEAT_SPENT or (self._strange and anew):
            self.lost = True

    async def _stay(self, log: Log, status: LogStatus) -> None:
        """See that the others know this manager where it is, and say so after a restart."""
        address = self._address()
        if any(one.id == self.id and one.address != address for one in status.members):
            await self._take(log)
            return
        self._unreached = ""
        with suppress(OSError):  # it is tried again
            await self.remember(log)

    async def remember(self, log: Log) -> None:
        """This seat has a log now, and is never taken up without it. Raises OSError."""
        kept = self._kept.now
        if log.failure is None and not (kept.logged and (kept.seat_word != UNHEARD or not kept.words)):
            await self._kept.change(logged=True, seat_word=kept.words[-1] if kept.words else UNHEARD)

    def heeds(self, told: m.Welcome | m.Cluster, role: str) -> bool:
        """Whether the role that a leader tells a node in this `role` counts. A word is obeyed once: one that
        was followed by others is what another history of the cluster remembers."""
        words = self._kept.now.words
        if told.role_given not in words:
            words = (*words, told.role_given)[-WORDS:]
            self._kept.hear(words=words)
        self._outdated = told.role_given != words[-1] and told.node_role != role
        return not self._outdated

    async def give_up(self) -> None:
        """Forget the log, then remember that the next seat is another one: who is stopped between them does
        both again. In the other order, files might stay that the next seat cannot read. Raises OSError."""
        disk = self._kept.disk
        newest = max(self._kept.now.seat, self._newest)  # a disk that was put back knows of an older one
        with suppress(OSError):  # on a full disk there may be room once the log is gone
            await self._kept.change(spent=True, seat=newest)

        def forget() -> None:
            for folder in LOG_FOLDERS:
                disk.mkdir(folder)  # where it was lost, too
                for name in disk.list(folder):
                    disk.unlink(f"{folder}/{name}")
                disk.sync_dir(folder)

        await disk.work(forget)
        await self._kept.change(seat=newest + 1, logged=False, seat_word=UNHEARD, spent=False)
        self.lost = self._strange = False
        self._unreached = ""
