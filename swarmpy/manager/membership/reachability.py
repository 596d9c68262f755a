"""Checks that managers are reachable at their advertised addresses, by connecting from another manager.

SwarmKit also connects back to a joining manager. A leader that no other manager can reach transfers
leadership.
"""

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
from swarmpy.streams.lateness import slowdown

logger = logging.getLogger(__name__)

UNREACHABLE = "Unreached"
"""Error code: the manager is not reachable at its address."""
PROBE_TIMEOUT = 3.0
"""Seconds within which a manager must respond to a probe made on the leader's behalf."""
MIN_TRANSFER_BACKOFF, MAX_TRANSFER_BACKOFF = 60.0, 600.0
"""Backoff in seconds between leadership transfers by an unreachable leader. It doubles each time, and resets
once no transfer has been needed for a further backoff period.
"""
TRANSFER_RETRY_INTERVAL = 10.0
"""Seconds before retrying a failed leadership transfer."""
CHECK_INTERVAL = 10.0
"""Seconds between the leader's reachability checks, each made by one other manager. A check costs a
handshake, about as much CPU as an idle leader uses in a second.
"""
RECHECK_INTERVAL = 3.0
"""Seconds until all other managers probe the leader after a failed check."""
MAX_FAILED_CHECKS = 3
"""Consecutive failed checks after which the leader transfers leadership."""


class ReachabilityChecker:
    """Verifies the reachability of joining managers and of the leader. `member_id` is this manager's."""

    def __init__(self, member_id: str, log: ReplicatedLog, transport: RpcTransport) -> None:
        self._member_id = member_id
        self._log = log
        self._transport = transport
        self._next_transfer_at = 0.0
        self._backoff = MIN_TRANSFER_BACKOFF
        self._transfer_attempts: Counter[str] = Counter()
        """Number of leadership transfers attempted to each other manager."""

    async def verify(self, member_id: str, address: str) -> None:
        """Verify that `member_id` responds at `address`.

        An outbound connection from that manager does not prove this, and no node could connect to it if it
        became an unreachable leader. Raises RemoteError, or RaftError if the member is this leader and the
        leadership transfer fails.
        """
        if member_id == self._member_id:
            witnesses, reason = await self._find_witnesses(address, self._other_voters())
            if witnesses:
                await self.transfer_leadership(witnesses, reason)
        else:
            _, reason = await self._probe(member_id, address, {})
        if reason:
            raise RemoteError(
                UNREACHABLE,
                f"Cannot become a Raft member: the other managers cannot connect to {address}: "
                f"{reason}. Allow that connection, or leave and rejoin with a different "
                "--advertise-addr.",
            )

    async def run(self) -> None:
        """Check periodically that this leader is reachable, and transfer leadership if it is not.

        If a firewall blocks its port, Raft keeps working over the leader's outbound connections, but no agent
        can connect to it.
        """
        failures = 0
        reason = ""
        for number in itertools.count():
            own_address = next(
                (member.address for member in self._log.status().members if member.id == self._member_id), ""
            )
            others = self._other_voters()
            probers = others if reason or not others else [others[number % len(others)]]
            witnesses, reason = await self._find_witnesses(own_address, probers)
            failures = failures + 1 if witnesses and slowdown() == 1 else 0  # a slow leader is not cut off
            if failures >= MAX_FAILED_CHECKS:
                try:
                    await self.transfer_leadership(witnesses, reason)
                except RaftError as error:
                    logger.warning("leadership transfer failed: error=%s", error)
            await asyncio.sleep(RECHECK_INTERVAL if reason else CHECK_INTERVAL)

    async def serve(self, _peer: Peer, body: Body) -> Body:
        """Serve `node.probe`: return {seat}, the member ID of this manager or of the one at `address`."""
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
        """Have `others` probe this manager at `address`. Return the IDs of those that failed, and the reason.

        Both are empty if any probe succeeded. If no manager could run the probe, only the reason is set: the
        others may be the unreachable ones.
        """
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

    async def _probe(self, member_id: str, address: str, body: Body) -> tuple[bool | None, str]:
        """Call `node.probe` at `address`. Return whether `member_id` was reached (None if unknown), and if
        not, why.
        """
        try:
            responder = (await self._transport.call(address, "node.probe", body)).get("seat")
        except RemoteError as remote_error:
            return (False if remote_error.code == UNREACHABLE else None), remote_error.message
        except TransportError as error:
            return None, str(error)
        return (
            responder == member_id,
            "" if responder == member_id else "a different manager responded at that address",
        )

    async def transfer_leadership(self, witnesses: Collection[str], reason: str) -> None:
        """Transfer leadership to a witness that is reachable in Raft.

        Transfers back off, because the successor may be unreachable too. Raises RaftError if the transfer
        fails; the next attempt prefers another manager.
        """
        now = asyncio.get_running_loop().time()
        candidates = self._log.status().reachable.intersection(witnesses)
        if now < self._next_transfer_at or not candidates:
            return
        if now - self._next_transfer_at > self._backoff:
            self._backoff = MIN_TRANSFER_BACKOFF
            self._transfer_attempts.clear()
        successor = min(sorted(candidates), key=lambda member_id: self._transfer_attempts[member_id])
        logger.warning(
            "leader unreachable, transferring leadership: successor=%s reason=%s", successor, reason
        )
        # Update the backoff first: a successful transfer cancels this task.
        self._transfer_attempts[successor] += 1
        previous_backoff = self._backoff
        self._next_transfer_at = now + self._backoff
        self._backoff = min(2 * previous_backoff, MAX_TRANSFER_BACKOFF)
        try:
            await self._log.transfer_leadership(successor)
        except RaftError:
            self._next_transfer_at = now + TRANSFER_RETRY_INTERVAL
            self._backoff = previous_backoff
            raise
