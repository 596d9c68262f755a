"""Node certificate renewal, before expiry and immediately on a role change.

A new certificate is used at once and persisted when possible, so a full disk does not cost the node its
membership.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace

from swarmpy.agent.backoff import Backoff
from swarmpy.node.dependencies import NodeDependencies
from swarmpy.pki.certs import to_datetime
from swarmpy.pki.encryption import Encryptor
from swarmpy.pki.errors import CertificateError, PkiError
from swarmpy.pki.identity import IdentityHolder, NodeIdentity, is_trusted, make_key_and_csr, renewal_time
from swarmpy.ports import Body, RemoteError, TransportError

logger = logging.getLogger(__name__)

INITIAL_RETRY_DELAY, MAX_RETRY_DELAY = 0.5, 3600.0
"""Bounds of the exponential retry backoff, in seconds. SwarmKit's maximum is also an hour."""
MIN_RETRY_CAP = 30.0
"""The retry delay is capped at a tenth of the remaining validity, but the cap is at least this many
seconds.
"""
MAX_ROLE_RETRY_DELAY = 5.0
"""Maximum retry delay while the certificate's role is out of date, in seconds."""
CHECK_INTERVAL = 60.0
"""Seconds between reads of the wall clock, which may jump. Also the minimum time between scheduled
renewals.
"""
SAVE_FAILED = (
    "cannot save this node's renewed certificate ({why}): make the state directory writable before "
    "restarting the daemon, or the node may have to join again"
)
RENEWAL_OVERDUE = (
    "this node's certificate expires at {end:%Y-%m-%dT%H:%M:%SZ} and renewal keeps failing: {why}"
)


class CertificateRenewer:
    """Renews the node's certificate.

    `call_leader` calls the leader, which needs no certificate if the leader is local. `role` returns the
    node's current role. `before_promotion` gets the unlock key before a worker uses a manager's certificate.
    """

    def __init__(
        self,
        deps: NodeDependencies,
        identity: IdentityHolder,
        encryptor: Encryptor,
        call_leader: Callable[[str, Body], Awaitable[Body]],
        role: Callable[[], str],
        before_promotion: Callable[[str], Awaitable[None]],
    ) -> None:
        self._deps = deps
        self._identity = identity
        self._encryptor = encryptor
        self.call_leader = call_leader
        self._role = role
        self._before_promotion = before_promotion
        self._lock = asyncio.Lock()
        """Serializes renewals, so that a late reply cannot restore the previous role."""
        self._saved = identity.current
        self._renewed = asyncio.Event()
        """The identity on disk, and an event that is set when there may be a newer one."""
        self._renew_error = self._save_error = ""
        """The last renewal and save errors; "" after a success."""

    @property
    def problem(self) -> str:
        """Why the certificate is or will soon be unusable, such as expiry; otherwise ""."""
        certificate = self._identity.certificate
        now = self._deps.clock.now()
        try:
            certificate.check_time(now)
        except CertificateError as error:
            return str(error)
        end = certificate.not_after
        if self._renew_error and end - now < (end - renewal_time(certificate, 1.0)) / 2:
            return RENEWAL_OVERDUE.format(end=to_datetime(end), why=self._renew_error)
        return self._save_error

    async def run(self) -> None:
        """Renew each certificate at 50 to 80% of its lifetime, until cancelled."""
        jitter = self._deps.entropy.uniform(0.0, 1.0)
        while True:
            remaining = (self._next_renewal(jitter) - self._deps.clock.now()) / 1e9
            if remaining > 0:
                await asyncio.sleep(min(remaining, CHECK_INTERVAL))
                continue
            await self._renew_with_retry(MAX_RETRY_DELAY)
            await asyncio.sleep(CHECK_INTERVAL)  # avoids a busy loop if the clock is far ahead

    async def persist_loop(self) -> None:
        """Persist each new certificate, retrying with backoff, until cancelled."""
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
        """Try once more to persist the certificate, in case the disk has recovered."""
        with suppress(OSError):
            await self._save()

    def _next_renewal(self, jitter: float) -> int:
        """Return when to renew, in ns since the epoch.

        A future-dated certificate is renewed at once: the issuer's clock was ahead, so it would be valid for
        too long. The exception is a local clock earlier than the CA's validity, which is itself wrong.
        """
        certificate = self._identity.certificate
        now = self._deps.clock.now()
        if self._identity.current.ca_not_before <= now < certificate.key_not_before:
            return now
        return renewal_time(certificate, jitter)

    async def ensure_role(self) -> None:
        """Obtain and persist a certificate for the current role. Raises OSError.

        It must be on disk, because a manager that restarts with a worker certificate discards its Raft log.
        """
        if self._role() != self._identity.certificate.role:
            await self._renew_with_retry(MAX_ROLE_RETRY_DELAY)
        if self._saved.certificate.role != self._identity.certificate.role:
            await self._save()

    async def adopt_roots(self, bundle: bytes, issuer: bytes) -> None:
        """Trust exactly `bundle`, hold a certificate from `issuer`, and persist both. Raises as `renew`."""
        if not is_trusted(self._identity.current.der, issuer):
            await self.renew()
        async with self._lock:
            current = self._identity.current
            if not is_trusted(current.der, issuer):
                raise CertificateError("the leader issued a certificate from another root than it announced")
            if current.bundle_pem != bundle:
                self._identity.swap(replace(current, bundle_pem=bundle))
        await self._save()

    async def _renew_with_retry(self, max_delay: float) -> None:
        delay = INITIAL_RETRY_DELAY
        while True:
            try:
                await self.renew()
            except (OSError, TransportError, RemoteError, PkiError) as error:
                if str(error) != self._renew_error:
                    logger.warning("certificate renewal failed, retrying: error=%s", error)
                self._renew_error = str(error)
            else:
                self._renew_error = ""
                return
            await asyncio.sleep(delay)
            remaining = (self._identity.certificate.not_after - self._deps.clock.now()) / 1e9
            delay = min(delay * 2, max_delay, max(remaining / 10, MIN_RETRY_CAP))

    async def renew(self) -> None:
        """Obtain a new certificate and start using it.

        Raises OSError, TransportError, PkiError or RemoteError. That includes a leader with another role for
        this node, since it may be stale or from another log epoch.
        """
        async with self._lock:
            key, csr = make_key_and_csr()
            body = {"node_id": self._identity.node_id, "csr": csr.decode(), "role": self._role()}
            reply = await self.call_leader("ca.renew", body)
            renewed = NodeIdentity(str(reply["certificate"]).encode(), key, str(reply["root"]).encode())
            renewed.check(self._deps.clock.now())
            if (unlock_key := reply.get("unlock_key")) and self._identity.certificate.role == "worker":
                await self._before_promotion(str(unlock_key))
            self._identity.swap(renewed)
            self._renewed.set()

    async def _save(self) -> None:
        """Persist the current certificate. Raises OSError with a user-facing message."""
        async with self._lock:
            disk = self._deps.disk
            current = self._identity.current
            if current is self._saved:
                return
            try:
                await disk.run_blocking(lambda: current.save(disk, self._encryptor))
            except OSError as error:
                self._save_error = SAVE_FAILED.format(why=error.strerror or error)
                raise OSError(self._save_error) from error
            self._saved = current
            self._save_error = ""
