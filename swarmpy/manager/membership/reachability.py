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

from swarmpy.ports import (
    Body,
    Peer,
    RaftError,
    RaftMember,
    RemoteError,
    ReplicatedLog,
    RpcTransport,
    TransportError,
)

logger = logging.getLogger(__name__)

UNREACHABLE = "Unreached"
"""The code of a refusal: the manager is not reached at its address."""
PROBE_TIMEOUT = 3.0
"""Seconds within which a manager must answer another one that asks for the leader."""
MIN_TRANSFER_BACKOFF, MAX_TRANSFER_BACKOFF = 60.0, 600.0
"""Seconds before a leader that nobody reaches has another one lead once more: twice as many each time, until
there was no need for as long..."""
TRANSFER_RETRY_INTERVAL = 10.0
"""...and where that did not work."""
CHECK_INTERVAL = 10.0
"""Seconds between a leader's looks whether it is reached: one other manager tries. Each time is a handshake,
which costs as much as all else that an idle leader does in a second."""
RECHECK_INTERVAL = 3.0
"""Seconds until all of them try, where that one did not get through..."""
MAX_FAILED_CHECKS = 3
"""...and so many looks in a row must find that nobody does."""


class ReachabilityChecker:
    """See the file's charter. `seat` is this manager's own."""

    def __init__(self, seat: str, log: ReplicatedLog, transport: RpcTransport) -> None:
        self._member_id, self._log, self._transport = seat, log, transport
        self._next_transfer_at, self._backoff = 0.0, MIN_TRANSFER_BACKOFF
        self._transfer_attempts: Counter[str] = Counter()
        """How often each other manager was to lead in place of this one."""

    async def verify(self, member_id: str, address: str) -> None:
        """See that this very manager answers at its address: that it reaches us says nothing of that, and
        if it led where nobody reaches it, no node could follow it. Raises RefusedError, and LogError where
        that manager is this one, which leads, and no other can take over."""
        if member_id == self._member_id:
            witnesses, reason = await self._find_witnesses(address, self._other_voters())
            if witnesses:
                await self._transfer_leadership(witnesses, reason)
        else:
            _, reason = await self._probe(member_id, address, {})
        if reason:
            raise RemoteError(
                UNREACHABLE,
                f"The other managers do not reach this one at its address {address}, so it has no seat "
                f"there: {reason}. Let them reach it, or leave and join again with another --advertise-addr.",
            )

    async def run(self) -> None:
        """While this manager leads, see that it is reached. Where a firewall shuts its port, the log goes on
        over the connections that this manager opened itself, and no node gets to its leader any more."""
        failures, reason = 0, ""
        for number in itertools.count():
            own_address = next(
                (member.address for member in self._log.status().members if member.id == self._member_id), ""
            )
            others = self._other_voters()
            probers = others if reason or not others else [others[number % len(others)]]
            witnesses, reason = await self._find_witnesses(own_address, probers)
            failures = failures + 1 if witnesses else 0
            if failures >= MAX_FAILED_CHECKS:
                try:
                    await self._transfer_leadership(witnesses, reason)
                except RaftError as error:
                    logger.warning("no other manager takes over yet: %s", error)
            await asyncio.sleep(RECHECK_INTERVAL if reason else CHECK_INTERVAL)

    async def serve(self, _peer: Peer, body: Body) -> Body:
        """`node.probe`: who answers here, or at the `address` that the leader asks about. -> {seat}."""
        address = body.get("address")
        if not isinstance(address, str):
            return {"seat": self._member_id}
        try:
            return await self._transport.call(address, "node.probe", {}, timeout=PROBE_TIMEOUT)
        except TransportError as error:
            raise RemoteError(UNREACHABLE, str(error)) from None

    def _other_voters(self) -> list[RaftMember]:
        return [
            member for member in self._log.status().members if member.voter and member.id != self._member_id
        ]

    async def _find_witnesses(self, address: str, others: Sequence[RaftMember]) -> tuple[list[str], str]:
        """The seats of those managers that tried to reach this one there, in vain, and why. None and no
        reason where one got through; none, but a reason, where nobody could be asked: they may be the ones
        that are not reached."""
        probes = (self._probe(self._member_id, other.address, {"address": address}) for other in others)
        results = await asyncio.gather(*probes)
        if not others or any(reached for reached, _ in results):
            return [], ""
        failed = [
            (one.id, reason)
            for one, (reached, reason) in zip(others, results, strict=True)
            if reached is False
        ]
        return [member_id for member_id, _ in failed], failed[0][1] if failed else results[0][1]

    async def _probe(self, seat: str, address: str, body: Body) -> tuple[bool | None, str]:
        """Whether that seat is reached, by the word of who answers at the address; None without a word. And
        why not."""
        try:
            responder = (await self._transport.call(address, "node.probe", body)).get("seat")
        except RemoteError as remote_error:
            return (False if remote_error.code == UNREACHABLE else None), remote_error.message
        except TransportError as error:
            return None, str(error)
        return responder == seat, "" if responder == seat else "another manager answers there"

    async def _transfer_leadership(self, witnesses: Collection[str], reason: str) -> None:
        """To one that was reached just now and whose log goes on; not again at once, where that one is not
        reached by the rest. Raises LogError where it does not take over: the next time it is another one."""
        now = asyncio.get_running_loop().time()
        candidates = self._log.status().reachable.intersection(witnesses)
        if now < self._next_transfer_at or not candidates:
            return
        if now - self._next_transfer_at > self._backoff:
            self._backoff = MIN_TRANSFER_BACKOFF
            self._transfer_attempts.clear()
        successor = min(sorted(candidates), key=lambda member_id: self._transfer_attempts[member_id])
        logger.warning("this leader is not reached, so manager %s is to lead: %s", successor, reason)
        # Where it works this manager leads no more, and nothing that follows is done.
        self._transfer_attempts[successor] += 1
        previous_backoff, self._next_transfer_at = self._backoff, now + self._backoff
        self._backoff = min(2 * previous_backoff, MAX_TRANSFER_BACKOFF)
        try:
            await self._log.transfer_leadership(successor)
        except RaftError:
            self._next_transfer_at, self._backoff = now + TRANSFER_RETRY_INTERVAL, previous_backoff
            raise
