"""Amazon Route 53. botocore blocks and is large, so each call runs in a child process that can be killed."""

import json
from typing import Any

from swarmpy.adapters.python_child import run_module
from swarmpy.features.addresses.adapter.dns.base import Records, record_set
from swarmpy.features.addresses.plan.dns_sets import RecordSet, RecordSets
from swarmpy.features.addresses.port.dns import DnsError

CHILD = "swarmpy.features.addresses.adapter.dns.route53_child"
_CHILD_TIMEOUT = 60.0


class Route53Records(Records):
    """Passes the credentials to the child on a pipe."""

    async def read(self) -> RecordSets:
        """Return the records."""
        sets = await self._run(None)
        return {kind: record_set(addresses, ttl) for kind, (addresses, ttl) in sets.items()}

    async def replace(self, kind: str, old: RecordSet, new: RecordSet) -> None:
        """Change one set."""
        await self._run(
            {"kind": kind, "old": sorted(old.addresses), "new": sorted(new.addresses), "ttl": new.ttl}
        )

    async def _run(self, change: object) -> Any:
        request = {"options": self.options, "zone": self.zone, "name": self.name, "change": change}
        output = await run_module(CHILD, stdin=json.dumps(request).encode(), timeout=_CHILD_TIMEOUT)
        if not output:
            raise DnsError("botocore ended without a result: install swarmpy again")
        reply = json.loads(output)
        if "error" in reply:
            raise DnsError(reply["error"])
        return reply
