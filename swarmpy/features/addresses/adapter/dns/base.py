"""What the providers have in common: their interface, and requests to a JSON API."""

import json
from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping
from ipaddress import ip_address
from typing import Any

import aiohttp

from swarmpy.adapters import ca_store
from swarmpy.features.addresses.plan.dns_sets import RecordSet, RecordSets
from swarmpy.features.addresses.port.dns import DnsError
from swarmpy.model.specs.dns_provider import DnsProvider

MAX_REPLY_SIZE = 32 * 2**20


class Records(ABC):
    """The records of one name at one provider. Its errors may quote credentials."""

    def __init__(self, provider: DnsProvider, name: str) -> None:
        self.name = name
        self.zone = provider.zone_of(name)
        self.options = provider.options

    def required(self, option: str) -> str:
        """Return an option that the provider cannot work without."""
        if not self.options.get(option):
            raise DnsError(f"its secret lacks the option {option}")
        return self.options[option]

    @abstractmethod
    async def read(self) -> RecordSets:
        """Return the A and AAAA records, as `Dns.read` does."""

    @abstractmethod
    async def replace(self, kind: str, old: RecordSet, new: RecordSet) -> None:
        """Change one set, as `Dns.replace` does."""

    async def why_unpropagated(self) -> str:
        """Answer `Dns.why_unpropagated`. Most providers have no setting that could be wrong."""
        return ""


def canonical(address: str) -> str:
    """Return the spelling by which addresses are compared. Providers keep IPv6 addresses as typed."""
    return str(ip_address(address))


def record_set(addresses: Iterable[str], ttl: int | None) -> RecordSet:
    """Return the set for what a provider lists."""
    found = frozenset(map(canonical, addresses))
    return RecordSet(found, ttl) if found else RecordSet()


async def request_json(
    method: str, url: str, headers: Mapping[str, str], body: object = None, *, socket: str = ""
) -> Any:
    """Return the decoded reply, if any. Redirects are errors, since they would pass the credentials on."""
    context = await ca_store.client_context()
    connector = aiohttp.UnixConnector(socket) if socket else aiohttp.TCPConnector(ssl=context)
    data = bytearray()
    try:
        async with (
            aiohttp.ClientSession(connector=connector, trust_env=not socket) as session,
            session.request(method, url, headers=headers, json=body, allow_redirects=False) as reply,
        ):
            async for chunk in reply.content.iter_any():
                data += chunk
                if len(data) > MAX_REPLY_SIZE:
                    raise DnsError(f"its reply is larger than {MAX_REPLY_SIZE >> 20} MiB")
    except aiohttp.ClientError as error:
        raise DnsError(f"{type(error).__name__}: {error}") from None
    if reply.status >= 300:
        raise DnsError(f"HTTP {reply.status}: {data.decode(errors='replace')}")
    return json.loads(data) if data else None
