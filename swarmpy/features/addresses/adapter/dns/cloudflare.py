"""Cloudflare's API, in which each address is a record with an ID of its own."""

from itertools import count
from typing import Any
from urllib.parse import urlencode

from swarmpy.features.addresses.adapter.dns.base import Records, canonical, record_set, request_json
from swarmpy.features.addresses.plan.dns_sets import TYPES, RecordSet, RecordSets
from swarmpy.features.addresses.port.dns import AliasError, ConflictError, DnsError

API = "https://api.cloudflare.com/client/v4"
_AUTOMATIC = 1
"""The TTL that leaves the choice to Cloudflare. Proxied records have no other."""
_AUTOMATIC_SECONDS = 300


class CloudflareRecords(Records):
    """A new record is proxied if visitors of the name go through Cloudflare now, so no origin is exposed."""

    async def read(self) -> RecordSets:
        """Return the records. Those of a proxied name have no TTL."""
        records = await self._records(await self._path(), self.name)
        if any(record["type"] == "CNAME" for record in records):
            raise AliasError
        sets = {}
        for kind in TYPES:
            own = [record for record in records if record["type"] == kind]
            ttl = None if _is_proxied(records) else max(map(_seconds, own), default=None)
            sets[kind] = record_set((record["content"] for record in own), ttl)
        return sets

    async def replace(self, kind: str, old: RecordSet, new: RecordSet) -> None:
        """Add in one request and delete in the next, because a batch deletes first and spreads piecemeal.

        The second batch also patches each record that stays, and so fails as a whole if one has vanished.
        """
        path = await self._path()
        records = await self._records(path, self.name)
        current = {canonical(record["content"]): record for record in records if record["type"] == kind}
        if current.keys() != old.addresses:
            raise ConflictError
        proxied = _is_proxied(records or await self._covering_wildcard(path))
        shared = {"name": self.name, "type": kind, "ttl": _AUTOMATIC if proxied else new.ttl}
        staying = [current[address] for address in sorted(old.addresses & new.addresses)]
        if added := sorted(new.addresses - old.addresses):
            posts = [{**shared, "content": address, "proxied": proxied} for address in added]
            staying += (await self._request("POST", f"{path}/batch", {"posts": posts}))["result"]["posts"]
        deletes = [{"id": current[address]["id"]} for address in sorted(old.addresses - new.addresses)]
        patches = [{**shared, "id": record["id"]} for record in staying]
        await self._request("POST", f"{path}/batch", {"deletes": deletes, "patches": patches})

    async def _covering_wildcard(self, path: str) -> list[Any]:
        """Return the records that answer for the name while it has none."""
        parent = self.name
        while parent != self.zone:
            parent = parent.partition(".")[2]
            if records := await self._records(path, f"*.{parent}"):
                return records
        return []

    async def _path(self) -> str:
        if zone_id := self.options.get("zone_id"):
            # In another zone, Cloudflare would take the name as relative, and create records under it.
            if _to_ascii((await self._request("GET", f"/zones/{zone_id}"))["result"]["name"]) != self.zone:
                raise DnsError(f"the option zone_id is not that of {self.zone}: correct or remove it")
            return f"/zones/{zone_id}/dns_records"
        zones = await self._list("/zones", "name", self.zone)
        if not zones and _to_unicode(self.zone) != self.zone:
            zones = await self._list("/zones", "name", _to_unicode(self.zone))
        if len(zones) != 1:
            raise DnsError(f"the token sees {len(zones)} zones named {self.zone}: set the option zone_id")
        return f"/zones/{zones[0]['id']}/dns_records"

    async def _records(self, path: str, name: str) -> list[Any]:
        return await self._list(path, "name.exact", name)

    async def _list(self, path: str, parameter: str, name: str) -> list[Any]:
        """Return the items with this name, even if the API ignores the filter."""
        found = []
        for page in count(1):
            query = urlencode({parameter: name, "page": page, "per_page": 50})
            reply = await self._request("GET", f"{path}?{query}")
            found += [item for item in reply["result"] if _to_ascii(item["name"]) == _to_ascii(name)]
            if page >= reply["result_info"]["total_pages"]:
                break
        return found

    async def _request(self, method: str, path: str, body: object = None) -> Any:
        token = self.required("auth_token")
        headers = {"Authorization": f"Bearer {token}"}
        if email := self.options.get("auth_username"):
            headers = {"X-Auth-Email": email, "X-Auth-Key": token}
        reply = await request_json(method, API + path, headers, body)
        if not reply["success"]:
            raise DnsError(f"the request was refused: {reply['errors']}")
        return reply


def _to_ascii(name: str) -> str:
    """Encode a name, since Cloudflare lists zones in Unicode. Python's `idna` codec would turn ß into ss."""
    labels = name.lower().split(".")
    return ".".join(one if one.isascii() else f"xn--{one.encode('punycode').decode()}" for one in labels)


def _to_unicode(name: str) -> str:
    labels = name.split(".")
    return ".".join(one[4:].encode().decode("punycode") if one.startswith("xn--") else one for one in labels)


def _is_proxied(records: list[Any]) -> bool:
    return any(record.get("proxied") for record in records)


def _seconds(record: Any) -> int:
    return _AUTOMATIC_SECONDS if record["ttl"] == _AUTOMATIC else int(record["ttl"])
