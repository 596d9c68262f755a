"""A node's certificate: renewed in time, and at once when its role changes.

It is used as soon as it is there, and written down as soon as the disk takes it: one that is full for weeks
costs no node its place.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress

from swarmpy.agent.backoff import Setbacks
from swarmpy.node.dependencies import Toolbox
from swarmpy.pki.certs import to_datetime
from swarmpy.pki.encryption import Sealing
from swarmpy.pki.errors import CertificateError, PkiError
from swarmpy.pki.identity import Identity, NodeIdentity, make_key_and_csr, renewal_time
from swarmpy.ports import Body, RefusedError, WireError

logger = logging.getLogger(__name__)

FIRST_RETRY, LAST_RETRY = 0.5, 3600.0
"""Seconds: pauses between attempts double from the first to the last (SwarmKit's last is an hour)."""
LEAST_LAST_RETRY = 30.0
"""The last pause is a tenth of the time that the certificate has left, but no less than this."""
ROLE_RETRY = 5.0
"""The last pause while the node has another role than its certificate."""
CHECK = 60.0
"""Seconds between looks at the wall clock, which may jump, and between renewals."""
UNWRITTEN = (
    "this node's new certificate cannot be written down ({why}): see that its state directory can be written "
    "to before the daemon is restarted, or the node may have to join again"
)
OVERDUE = (
    "this node's certificate expires at {end:%Y-%m-%dT%H:%M:%SZ}, and cannot be renewed since long: {why}"
)


class Renewal:
    """Keeps the identity fresh. `ask` asks the leader for a certificate (one that leads itself needs none for
    that); `role` gives the one that this node has."""

    def __init__(
        self,
        tools: Toolbox,
        identity: Identity,
        sealer: Sealing,
        ask: Callable[[str, Body], Awaitable[Body]],
        role: Callable[[], str],
    ) -> None:
        self._tools, self._identity, self._sealer = tools, identity, sealer
        self.ask, self._role = ask, role
        self._turn = asyncio.Lock()
        """One at a time: an answer that comes late must not bring back the role before."""
        self._written, self._renewed = identity.current, asyncio.Event()
        """What is on the disk, and whether there may be something newer."""
        self._unrenewed = self._unwritten = ""
        """Why it cannot be renewed, and not be written down; "" where that went well."""

    @property
    def problem(self) -> str:
        """Why nobody speaks to this node, or soon will: its certificate has expired, say; "" if not."""
        certificate, now = self._identity.certificate, self._tools.clock.now()
        try:
            certificate.check_time(now)
        except CertificateError as error:
            return str(error)
        end = certificate.not_after
        if self._unrenewed and end - now < (end - renewal_time(certificate, 1.0)) / 2:
            return OVERDUE.format(end=to_datetime(end), why=self._unrenewed)
        return self._unwritten

    async def run(self) -> None:
        """Renew at 50 to 80 % of each certificate's life, for ever."""
        chance = self._tools.entropy.uniform(0.0, 1.0)
        while True:
            left = (self._due(chance) - self._tools.clock.now()) / 1e9
            if left > 0:
                await asyncio.sleep(min(left, CHECK))
                continue
            await self._until(LAST_RETRY)
            await asyncio.sleep(CHECK)  # by a clock that is far ahead the next one is due at once

    async def keep(self) -> None:
        """Write down each new certificate, for ever."""
        setbacks = Setbacks(logger)
        while True:
            await self._renewed.wait()
            self._renewed.clear()
            try:
                await self._write()
                setbacks.over("certificate")
            except OSError as error:
                self._renewed.set()
                await asyncio.sleep(setbacks.failed("certificate", str(error)))

    async def stop(self) -> None:
        """A last attempt to write it down: the disk may have been mended just now."""
        with suppress(OSError):
            await self._write()

    def _due(self, chance: float) -> int:
        """When to renew, ns since the epoch. At once where the certificate's date is still to come: a leader
        whose clock was ahead made it, and it would live too long. A clock that shows a time before the
        cluster's is wrong itself, and nothing is made by it."""
        certificate, now = self._identity.certificate, self._tools.clock.now()
        if self._identity.current.cluster_began <= now < certificate.dated:
            return now
        return renewal_time(certificate, chance)

    async def take_role(self) -> None:
        """Have a certificate of the role that this node has by then, on the disk too: a manager that is found
        there as a worker after a restart gives up its log. Raises OSError."""
        if self._role() != self._identity.certificate.role:
            await self._until(ROLE_RETRY)
        if self._written.certificate.role != self._identity.certificate.role:
            await self._write()

    async def _until(self, longest: float) -> None:
        pause = FIRST_RETRY
        while True:
            try:
                await self.renew()
            except (OSError, WireError, RefusedError, PkiError) as error:
                if str(error) != self._unrenewed:
                    logger.warning("the certificate could not be renewed yet: %s", error)
                self._unrenewed = str(error)
            else:
                self._unrenewed = ""
                return
            await asyncio.sleep(pause)
            left = (self._identity.certificate.not_after - self._tools.clock.now()) / 1e9
            pause = min(pause * 2, longest, max(left / 10, LEAST_LAST_RETRY))

    async def renew(self) -> None:
        """Get a new certificate, and use it. Raises OSError, WireError, PkiError and RefusedError, also where
        the leader gives this node another role: it may be behind, or of another history."""
        async with self._turn:
            key, csr = make_key_and_csr()
            body = {"node_id": self._identity.node_id, "csr": csr.decode(), "role": self._role()}
            reply = await self.ask("ca.renew", body)
            fresh = NodeIdentity(str(reply["certificate"]).encode(), key, str(reply["root"]).encode())
            fresh.check(self._tools.clock.now())
            self._identity.swap(fresh)
            self._renewed.set()

    async def _write(self) -> None:
        """Have the present certificate on the disk. Raises OSError with a sentence."""
        async with self._turn:
            disk, current = self._tools.disk, self._identity.current
            if current is self._written:
                return
            try:
                await disk.work(lambda: current.save(disk, self._sealer))
            except OSError as error:
                self._unwritten = UNWRITTEN.format(why=error.strerror or error)
                raise OSError(self._unwritten) from error
            self._written, self._unwritten = current, ""
