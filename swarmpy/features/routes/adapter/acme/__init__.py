"""The ACME port. Its libraries are imported on first use, because only a leader with routes needs them."""

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Future

from swarmpy.features.routes.port.acme import AcmeError, ChallengeType, OrderStatus
from swarmpy.model.objects import AcmeAccount
from swarmpy.model.specs.dns_provider import DnsProvider
lazy from swarmpy.features.routes.adapter.acme import dns_records, self_check
lazy from swarmpy.features.routes.adapter.acme.client import Session, open_session

CALL_TIMEOUT = 180.0
"""Seconds for one step. Most DNS providers' clients set no timeout of their own."""


class AcmeClient:
    """Implements `Acme`. `http_port` is where the CA validates HTTP-01, which only a test CA can change."""

    def __init__(self, http_port: int = 80) -> None:
        self._http_port = http_port
        self._account_urls: dict[AcmeAccount, str] = {}
        self._dns_lock = asyncio.Lock()

    async def place(self, account: AcmeAccount, host: str, replaces: str) -> str:
        """Create an order and return its URL."""
        return await self._call(account, lambda session: session.place(host, replaces))

    async def status(self, account: AcmeAccount, order: str, challenge: ChallengeType) -> OrderStatus:
        """Read an order."""
        return await self._call(account, lambda session: session.status(order, challenge))

    async def answer(self, account: AcmeAccount, challenge: str) -> None:
        """Tell the CA to validate a challenge."""
        await self._call(account, lambda session: session.answer(challenge))

    async def abandon(self, account: AcmeAccount, order: str) -> None:
        """Deactivate an order's authorization."""
        await self._call(account, lambda session: session.abandon(order))

    async def finalize(self, account: AcmeAccount, order: str, request: str) -> None:
        """Send the CSR."""
        await self._call(account, lambda session: session.finalize(order, request))

    async def renewal_time(self, account: AcmeAccount, chain: str) -> int:
        """Return a time in the CA's suggested renewal window, or 0."""
        return await self._call(account, lambda session: session.renewal_time(chain))

    async def self_check(self, account: AcmeAccount, host: str) -> list[str]:
        """Request a test token through `host`, and return the addresses that did not answer."""
        # The event loop has few threads for lookups, and a name server that does not answer would keep one.
        addresses = await _in_thread(lambda: self_check.resolve(host, self._http_port))
        return await self_check.run(host, addresses, self._http_port, account.thumbprint)

    async def check_provider(self, provider: DnsProvider) -> None:
        """Ask Lexicon whether the provider can be loaded."""
        await _in_thread(lambda: dns_records.check_installed(provider))

    async def set_record(self, provider: DnsProvider, host: str, value: str, *, present: bool) -> None:
        """Create or remove a TXT record. Calls run one at a time, because many providers rewrite all of the
        records with each change.
        """
        async with self._dns_lock:
            await _in_thread(lambda: dns_records.set_record(provider, host, value, present=present))

    async def _call[T](self, account: AcmeAccount, step: Callable[[Session], T]) -> T:
        def run() -> T:
            with open_session(account, self._account_urls) as session:
                return step(session)

        return await _in_thread(run)


async def _in_thread[T](work: Callable[[], T]) -> T:
    """Run blocking work in a daemon thread, so that a slow server cannot delay the daemon's exit."""
    result: Future[T] = Future()

    def run() -> None:
        if result.set_running_or_notify_cancel():
            try:
                result.set_result(work())
            except Exception as error:
                result.set_exception(error)

    threading.Thread(target=run, name="acme", daemon=True).start()
    try:
        return await asyncio.wait_for(asyncio.wrap_future(result), CALL_TIMEOUT)
    except TimeoutError:
        raise AcmeError(f"the CA or DNS provider did not answer within {CALL_TIMEOUT:.0f} s") from None
