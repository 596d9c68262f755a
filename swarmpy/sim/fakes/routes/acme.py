"""An ACME CA that all simulated machines share, with the DNS and port 80 that it validates against."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from functools import cached_property

from swarmpy.features.routes.port.acme import AcmeError, ChallengeType, OrderStatus
from swarmpy.model.objects import AcmeAccount
from swarmpy.model.specs import SECOND
from swarmpy.model.specs.dns_provider import DnsProvider
from swarmpy.pki import server_certs

LATENCY = 0.1
"""Seconds for a request, and again for its reply."""


@dataclass(slots=True)
class SimOrder:
    """An order. `state` is that of `OrderStatus`."""

    host: str
    at: int
    replaces: str
    state: str = "answer"
    chain: str = ""
    answers: int = 0
    outcome: tuple[int, str] | None = None
    """When the validation ends, and the state after it. As at Let's Encrypt, nothing shows it before."""


class SimAcme:
    """Implements `Acme`."""

    def __init__(self, now: Callable[[], int]) -> None:
        self._now = now
        self.orders: list[SimOrder] = []
        self.responders: dict[str, Callable[[], str]] = {}
        """By name, returns the thumbprint with which its port 80 answers. Other names do not resolve."""
        self.records: set[tuple[str, str]] = set()
        """The DNS-01 records, as (host, value)."""
        self.lifetime = 90 * 24 * 3600 * SECOND
        self.validation_time = 3 * SECOND
        self.dead_addresses: list[str] = []
        self.suggested_renewal = 0
        self.outage: AcmeError | None = None
        """The error with which the CA refuses every request."""
        self.on_request: Callable[[str], None] = lambda _method: None
        """Called when a request has taken effect, before its reply arrives."""

    @cached_property
    def _authority(self) -> tuple[str, str]:
        return server_certs.create_ca("simulated ACME CA", self._now())

    async def place(self, account: AcmeAccount, host: str, replaces: str) -> str:
        """Create an order."""
        await self._receive()
        self.orders.append(SimOrder(host, self._now(), replaces))
        url = f"{account.directory}/order/{len(self.orders) - 1}"
        await self._reply("place")
        return url

    async def status(self, account: AcmeAccount, order: str, challenge: ChallengeType) -> OrderStatus:
        """Read an order."""
        await self._receive()
        item = self._find(order)
        record = _record(account, order) if challenge == "dns-01" else ""
        status = {
            "answer": OrderStatus("answer", f"{order}#{challenge}", record),
            "finalize": OrderStatus("finalize", record=record),
            "valid": OrderStatus("valid", record=record, chain=item.chain),
            "invalid": OrderStatus("invalid", record=record, error=f"the CA cannot validate {item.host}"),
        }[item.state]
        await self._reply("status")
        return status

    async def answer(self, account: AcmeAccount, challenge: str) -> None:
        """Validate a challenge."""
        await self._receive()
        order, _, kind = challenge.partition("#")
        item = self._find(order)
        item.answers += 1
        if item.state == "answer" and item.outcome is None:
            recorded = (item.host, _record(account, order)) in self.records
            passed = recorded if kind == "dns-01" else self._responds(account, item.host)
            item.outcome = self._now() + self.validation_time, "finalize" if passed else "invalid"
        await self._reply("answer")

    async def abandon(self, account: AcmeAccount, order: str) -> None:
        """Make the order invalid."""
        await self._receive()
        self._find(order).state = "invalid"
        await self._reply("abandon")

    async def finalize(self, account: AcmeAccount, order: str, request: str) -> None:
        """Issue the certificate."""
        await self._receive()
        if (item := self._find(order)).state == "finalize":
            now = self._now()
            item.state, item.chain = (
                "valid",
                server_certs.sign(*self._authority, request, now, now + self.lifetime),
            )
        await self._reply("finalize")

    async def renewal_time(self, account: AcmeAccount, chain: str) -> int:
        """Return `suggested_renewal`."""
        await self._receive()
        return self.suggested_renewal

    async def self_check(self, account: AcmeAccount, host: str) -> list[str]:
        """Check the name's responder."""
        await asyncio.sleep(LATENCY)
        if not self._responds(account, host):
            raise AcmeError(f"{host} does not point to this cluster")
        return self.dead_addresses

    async def check_provider(self, provider: DnsProvider) -> None:
        """Pass, since `records` needs no package."""

    async def set_record(self, provider: DnsProvider, host: str, value: str, *, present: bool) -> None:
        """Change `records`."""
        await asyncio.sleep(LATENCY)
        if present:
            self.records.add((host, value))
        else:
            self.records.discard((host, value))
        await self._reply("set_record")

    def _responds(self, account: AcmeAccount, host: str) -> bool:
        return host in self.responders and self.responders[host]() == account.thumbprint

    def _find(self, url: str) -> SimOrder:
        number = url.rpartition("/")[2]
        if not number.isdigit() or int(number) >= len(self.orders):
            raise AcmeError("the CA has no such order", final=True)
        item = self.orders[int(number)]
        if item.state == "answer" and item.outcome is not None and item.outcome[0] <= self._now():
            item.state = item.outcome[1]
        return item

    async def _receive(self) -> None:
        await asyncio.sleep(LATENCY)
        if self.outage is not None:
            raise self.outage

    async def _reply(self, method: str) -> None:
        self.on_request(method)
        await asyncio.sleep(LATENCY)


def _record(account: AcmeAccount, order: str) -> str:
    return f"{order.rpartition('/')[2]}.{account.thumbprint}"
