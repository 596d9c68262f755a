"""The DNS port. The providers' modules are imported on first use.

The providers have the names and options of Lexicon's, so that one secret serves DNS-01 too. Lexicon itself is
not used: it cannot replace a set in one step, list records over RFC 2136, or keep Cloudflare's `proxied`.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from swarmpy.features.addresses.port.dns import DnsError
lazy from swarmpy.features.addresses.adapter.dns import cloudflare, powerdns, rfc2136, route53
lazy from swarmpy.features.addresses.adapter.dns.base import Records
lazy from swarmpy.features.addresses.adapter.dns.health import probe
lazy from swarmpy.features.addresses.plan.dns_sets import RecordSet, RecordSets
lazy from swarmpy.model.specs.dns_provider import DnsProvider

CALL_TIMEOUT = 20.0
_MAX_REASON_LENGTH = 500


class DnsClient:
    """Implements `Dns`."""

    def __init__(self, timeout: float = CALL_TIMEOUT) -> None:
        self._timeout = timeout

    async def read(self, provider: DnsProvider, name: str) -> RecordSets:
        """Return the name's A and AAAA records."""
        async with self._call(provider, f"read {name}"):
            return await _records(provider, name).read()

    async def replace(
        self, provider: DnsProvider, name: str, kind: str, old: RecordSet, new: RecordSet
    ) -> None:
        """Change one set of records."""
        assert new.addresses, "a set is never emptied"
        async with self._call(provider, f"change {name}"):
            await _records(provider, name).replace(kind, old, new)

    async def why_unpropagated(self, provider: DnsProvider, name: str) -> str:
        """Check the settings of the name's zone."""
        async with self._call(provider, f"read the zone of {name}"):
            return await _records(provider, name).why_unpropagated()

    async def probe(self, address: str, http_port: int, https_port: int) -> bool | None:
        """Request a node's health path."""
        return await probe(address, http_port, https_port)

    @asynccontextmanager
    async def _call(self, provider: DnsProvider, action: str) -> AsyncIterator[None]:
        """Limit the time of a call, and turn its failure into a DnsError without credentials."""
        try:
            async with asyncio.timeout(self._timeout):
                yield
        except TimeoutError:
            reason = f"no answer within {self._timeout:g} s"
        except (DnsError, OSError) as error:
            reason = str(error)
        except (ValueError, LookupError, TypeError, AttributeError) as error:
            reason = f"its reply or one of its options is malformed ({type(error).__name__})"
        else:
            return
        reason = " ".join(provider.redact(reason).split())[:_MAX_REASON_LENGTH]
        raise DnsError(f"DNS provider {provider.provider} cannot {action}: {reason}") from None


def _records(provider: DnsProvider, name: str) -> Records:
    kinds: dict[str, type[Records]] = {
        "cloudflare": cloudflare.CloudflareRecords,
        "ddns": rfc2136.Rfc2136Records,
        "powerdns": powerdns.PowerDnsRecords,
        "route53": route53.Route53Records,
    }
    return kinds[provider.provider](provider, name)
