"""Whether managers can be dialled where they say they are: somebody else tries it. SwarmKit asks back, too.

What belongs here: trying, and a leader that nobody reaches handing over. What does not: seats and roles
(roles.py), which address a node has (node/address_monitor).
"""

from __future__ import annotations

import asyncio
import itertools
import logging
from collections import Counter
from collections.abc import Collection, Sequence

from swarmpy.ports import Body, Log, LogError, Member, Peer, RefusedError, Wire, WireError

logger = logging.getLogger(__name__)

UNREACHED = "Unreached"
"""The code of a refusal: the manager is not reached at its address."""
PROBE = 3.0
"""Seconds within which a manager must answer another one that asks for the leader."""
HAND_OVER, LONGEST = 60.0, 600.0
"""Seconds before a leader that nobody reaches has another one lead once more: twice as many each time, until
there was no need for as long..."""
AGAIN = 10.0
"""...and where that did not work."""
LOOK = 10.0
"""Seconds between a leader's looks whether it is reached: one other manager tries. Each time is a handshake,
which costs as much as all else that an idle leader does in a second."""
CLOSER_LOOK = 3.0
"""Seconds until all of them try, where that one did not get through..."""
PATIENCE = 3
"""...and so many looks in a row must find that nobody does."""


class Reach:
    """See the file's charter. `seat` is this manager's own."""

    def __init__(self, seat: str, log: Log, wire: Wire) -> None:
        self._seat, self._log, self._wire = seat, log, wire
        self._hand_over_at, self._pause = 0.0, HAND_OVER
        self._tried: Counter[str] = Counter()
        """How often each other manager was to lead in place of this one."""

    async def see(self, seat: str, address: str) -> None:
        """See that this very manager answers at its address: that it reaches us says nothing of that, and
        if it led where nobody reaches it, no node could follow it. Raises RefusedError, and LogError where
        that manager is this one, which leads, and no other can take over."""
        if seat == self._seat:
            witnesses, why = await self._witnesses(address, self._others())
            if witnesses:
                await self._hand_over(witnesses, why)
        else:
            _, why = await self._ask(seat, address, {})
        if why:
            raise RefusedError(
                UNREACHED,
                f"The other managers do not reach this one at its address {address}, so it has no seat "
                f"there: {why}. Let them reach it, or leave and join again with another --advertise-addr.",
            )

    async def watch(self) -> None:
        """While this manager leads, see that it is reached. Where a firewall shuts its port, the log goes on
        over the connections that this manager opened itself, and no node gets to its leader any more."""
        missed, why = 0, ""
        for number in itertools.count():
            own = next((one.address for one in self._log.status().members if one.id == self._seat), "")
            others = self._others()
            asked = others if why or not others else [others[number % len(others)]]
            witnesses, why = await self._witnesses(own, asked)
            missed = missed + 1 if witnesses else 0
            if missed >= PATIENCE:
                try:
                    await self._hand_over(witnesses, why)
                except LogError as error:
                    logger.warning("no other manager takes over yet: %s", error)
            await asyncio.sleep(CLOSER_LOOK if why else LOOK)

    async def serve(self, _peer: Peer, body: Body) -> Body:
        """`node.probe`: who answers here, or at the `address` that the leader asks about. -> {seat}."""
        address = body.get("address")
        if not isinstance(address, str):
            return {"seat": self._seat}
        try:
            return await self._wire.call(address, "node.probe", {}, timeout=PROBE)
        except WireError as error:
            raise RefusedError(UNREACHED, str(error)) from None

    def _others(self) -> list[Member]:
        return [one for one in self._log.status().members if one.voter and one.id != self._seat]

    async def _witnesses(self, address: str, others: Sequence[Member]) -> tuple[list[str], str]:
        """The seats of those managers that tried to reach this one there, in vain, and why. None and no
        reason where one got through; none, but a reason, where nobody could be asked: they may be the ones
        that are not reached."""
        asked = (self._ask(self._seat, one.address, {"address": address}) for one in others)
        answers = await asyncio.gather(*asked)
        if not others or any(reached for reached, _ in answers):
            return [], ""
        found = [
            (one.id, why) for one, (reached, why) in zip(others, answers, strict=True) if reached is False
        ]
        return [seat for seat, _ in found], found[0][1] if found else answers[0][1]

    async def _ask(self, seat: str, address: str, body: Body) -> tuple[bool | None, str]:
        """Whether that seat is reached, by the word of who answers at the address; None without a word. And
        why not."""
        try:
            found = (await self._wire.call(address, "node.probe", body)).get("seat")
        except RefusedError as refused:
            return (False if refused.code == UNREACHED else None), refused.message
        except WireError as error:
            return None, str(error)
        return found == seat, "" if found == seat else "another manager answers there"

    async def _hand_over(self, witnesses: Collection[str], why: str) -> None:
        """To one that was reached just now and whose log goes on; not again at once, where that one is not
        reached by the rest. Raises LogError where it does not take over: the next time it is another one."""
        now = asyncio.get_running_loop().time()
        heard = self._log.status().reachable.intersection(witnesses)
        if now < self._hand_over_at or not heard:
            return
        if now - self._hand_over_at > self._pause:
            self._pause = HAND_OVER
            self._tried.clear()
        successor = min(sorted(heard), key=lambda seat: self._tried[seat])
        logger.warning("this leader is not reached, so manager %s is to lead: %s", successor, why)
        # Where it works this manager leads no more, and nothing that follows is done.
        self._tried[successor] += 1
        before, self._hand_over_at = self._pause, now + self._pause
        self._pause = min(2 * before, LONGEST)
        try:
            await self._log.transfer(successor)
        except LogError:
            self._hand_over_at, self._pause = now + AGAIN, before
            raise
