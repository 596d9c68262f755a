"""The HTTP API of the PowerDNS Authoritative Server, which replaces a set in one transaction."""

from contextlib import suppress
from typing import Any

from swarmpy.features.addresses.adapter.dns.base import Records, canonical, record_set, request_json
from swarmpy.features.addresses.plan.dns_sets import TYPES, RecordSet, RecordSets
from swarmpy.features.addresses.port.dns import AliasError, ConflictError, DnsError


class PowerDnsRecords(Records):
    """Reads the whole zone, because some versions leave disabled records out of a filtered listing."""

    async def read(self) -> RecordSets:
        """Return the records that are not disabled."""
        zone = await self._request("GET")
        if any(not record["disabled"] for record in self._find(zone, "CNAME")["records"]):
            raise AliasError
        return {kind: _enabled(self._find(zone, kind)) for kind in TYPES}

    async def replace(self, kind: str, old: RecordSet, new: RecordSet) -> None:
        """Keep disabled records and comments. The API has no conditional change, so compare just before."""
        zone = await self._request("GET")
        current = self._find(zone, kind)
        if _enabled(current).addresses != old.addresses:
            raise ConflictError
        records = [{"content": address, "disabled": False} for address in sorted(new.addresses)]
        records += [
            record
            for record in current["records"]
            if record["disabled"] and canonical(record["content"]) not in new.addresses
        ]
        change = {"name": f"{self.name}.", "type": kind, "ttl": new.ttl, "records": records}
        await self._request("PATCH", body={"rrsets": [{**change, "changetype": "REPLACE"}]})
        is_quiet = any(key.replace("-", "_") == "pdns_disable_notify" for key in self.options)
        if zone["kind"] == "Master" and not is_quiet:
            with suppress(DnsError):  # this only hastens what the server does when it sees the new serial
                await self._request("PUT", "/notify")

    async def why_unpropagated(self) -> str:
        """Report a primary zone without SOA-EDIT-API, which is how pdnsutil creates one before 5.0."""
        zone = await self._request("GET", "?rrsets=false")
        if zone["kind"] != "Master" or zone["soa_edit_api"]:
            return ""
        return (
            f"PowerDNS does not raise the serial of {self.zone}, so its secondaries keep the old records: "
            f"run 'pdnsutil set-meta {self.zone} SOA-EDIT-API DEFAULT' and "
            f"'pdnsutil increase-serial {self.zone}' there"
        )

    def _find(self, zone: Any, kind: str) -> Any:
        for found in zone["rrsets"]:
            if found["name"].lower() == f"{self.name}." and found["type"] == kind:
                return found
        return {"records": [], "ttl": None}

    async def _request(self, method: str, path: str = "", body: object = None) -> Any:
        server, socket = self.required("pdns_server"), ""
        if server.startswith("/"):
            server, socket = "http://localhost", server
        base = server.rstrip("/").removesuffix("/api/v1")
        server_id = self.options.get("pdns_server_id", "localhost")
        url = f"{base}/api/v1/servers/{server_id}/zones/{self.zone}.{path}"
        headers = {"X-API-Key": self.required("auth_token"), "Accept": "application/json"}
        return await request_json(method, url, headers, body, socket=socket)


def _enabled(found: Any) -> RecordSet:
    return record_set((item["content"] for item in found["records"] if not item["disabled"]), found["ttl"])
