"""A node's certificate: renewed in time, and at once when its role changes.

It is used as soon as it is there, and written down as soon as the disk takes it: one that is full for weeks
costs no node its place.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress

from swarmpy.agent.backoff import Backoff
from swarmpy.node.dependencies import NodeDependencies
from swarmpy.pki.certs import to_datetime
from swarmpy.pki.encryption import Encryptor
from swarmpy.pki.errors import CertificateError, PkiError
from swarmpy.pki.identity import IdentityHolder, NodeIdentity, make_key_and_csr, renewal_time
from swarmpy.ports import Body, RemoteError, TransportError

logger = logging.getLogger(__name__)

INITIAL_RETRY_DELAY, MAX_RETRY_DELAY = 0.5, 3600.0
"""Seconds: pauses between attempts double from the first to the last (SwarmKit's last is an hour)."""
MIN_RETRY_CAP = 30.0
"""The last pause is a tenth of the time that the certificate has left, but no less than this."""
MAX_ROLE_RETRY_DELAY = 5.0
"""The last pause while the node has another role than its certificate."""
CHECK_INTERVAL = 60.0
"""Seconds between looks at the wall clock, which may jump, and between renewals."""
SAVE_FAILED = (
    "this node's new certificate cannot be written down ({why}): see that its state directory can be written "
    "to before the daemon is restarted, or the node may have to join again"
)
RENEWAL_OVERDUE = (
    "this node's certificate expires at {end:%Y-%m-%dT%H:%M:%SZ}, and cannot be renewed since long: {why}"
)


class CertificateRenewer:
    """Keeps the identity fresh. `ask` asks the leader for a certificate (one that leads itself needs none for
    that); `role` gives the one that this node has."""

    def __init__(
        self,
        deps: NodeDependencies,
        identity: IdentityHolder,
        encryptor: Encryptor,
        call_leader: Callable[[str, Body], Awaitable[Body]],
        role: Callable[[], str],
    ) -> None:
        self._deps, self._identity, self._encryptor = deps, identity, encryptor
        self.call_leader, self._role = call_leader, role
        self._lock = asyncio.Lock()
        """One at a time: an answer that comes late must not bring back the role before."""
        self._saved, self._renewed = identity.current, asyncio.Event()
        """What is on the disk, and whether there may be something newer."""
        self._renew_error = self._save_error = ""
        """Why it cannot be renewed, and not be written down; "" where that went well."""

    @property
    def problem(self) -> str:
        """Why nobody speaks to this node, or soon will: its certificate has expired, say; "" if not."""
        certificate, now = self._identity.certificate, self._deps.clock.now()
        try:
            certificate.check_time(now)
        except CertificateError as error:
            return str(error)
        end = certificate.not_after
        if self._renew_error and end - now < (end - renewal_time(certificate, 1.0)) / 2:
            return RENEWAL_OVERDUE.format(end=to_datetime(end), why=self._renew_error)
        return self._save_error

    async def run(self) -> None:
        """Renew at 50 to 80 % of each certificate's life, for ever."""
        jitter = self._deps.entropy.uniform(0.0, 1.0)
        while True:
            remaining = (self._next_renewal(jitter) - self._deps.clock.now()) / 1e9
            if remaining > 0:
                await asyncio.sleep(min(remaining, CHECK_INTERVAL))
                continue
            await self._renew_with_retry(MAX_RETRY_DELAY)
            await asyncio.sleep(CHECK_INTERVAL)  # by a clock that is far ahead the next one is due at once

    async def persist_loop(self) -> None:
        """Write down each new certificate, for ever."""
        backoff = Backoff(logger)
        while True:
            await self._renewed.wait()
            self._renewed.clear()
            try:
                await self._save()
                backoff.reset("certificate")
            except OSError as error:
                self._renewed.set()
                await asyncio.sleep(backoff.record_failure("certificate", str(error)))

    async def stop(self) -> None:
        """A last attempt to write it down: the disk may have been mended just now."""
        with suppress(OSError):
            await self._save()

    def _next_renewal(self, jitter: float) -> int:
        """When to renew, ns since the epoch. At once where the certificate's date is still to come: a leader
        whose clock was ahead made it, and it would live too long. A clock that shows a time before the
        cluster's is wrong itself, and nothing is made by it."""
        certificate, now = self._identity.certificate, self._deps.clock.now()
        if self._identity.current.ca_not_before <= now < certificate.key_not_before:
            return now
        return renewal_time(certificate, jitter)

    async def ensure_role(self) -> None:
        """Have a certificate of the role that this node has by then, on the disk too: a manager that is found
        there as a worker after a restart gives up its log. Raises OSError."""
        if self._role() != self._identity.certificate.role:
            await self._renew_with_retry(MAX_ROLE_RETRY_DELAY)
        if self._saved.certificate.role != self._identity.certificate.role:
            await self._save()

    async def _renew_with_retry(self, max_delay: float) -> None:
        delay = INITIAL_RETRY_DELAY
        while True:
            try:
                await self.renew()
            except (OSError, TransportError, RemoteError, PkiError) as error:
                if str(error) != self._renew_error:
                    logger.warning("the certificate could not be renewed yet: %s", error)
                self._renew_error = str(error)
            else:
                self._renew_error = ""
                return
            await asyncio.sleep(delay)
            remaining = (self._identity.certificate.not_after - self._deps.clock.now()) / 1e9
            delay = min(delay * 2, max_delay, max(remaining / 10, MIN_RETRY_CAP))

    async def renew(self) -> None:
        """Get a new certificate, and use it. Raises OSError, WireError, PkiError and RefusedError, also where
        the leader gives this node another role: it may be behind, or of another history."""
        async with self._lock:
            key, csr = make_key_and_csr()
            body = {"node_id": self._identity.node_id, "csr": csr.decode(), "role": self._role()}
            reply = await self.call_leader("ca.renew", body)
            renewed = NodeIdentity(str(reply["certificate"]).encode(), key, str(reply["root"]).encode())
            renewed.check(self._deps.clock.now())
            self._identity.swap(renewed)
            self._renewed.set()

    async def _save(self) -> None:
        """Have the present certificate on the disk. Raises OSError with a sentence."""
        async with self._lock:
            disk, current = self._deps.disk, self._identity.current
            if current is self._saved:
                return
            try:
                await disk.run_blocking(lambda: current.save(disk, self._encryptor))
            except OSError as error:
                self._save_error = SAVE_FAILED.format(why=error.strerror or error)
                raise OSError(self._save_error) from error
            self._saved, self._save_error = current, ""
