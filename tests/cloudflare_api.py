"""A scripted Cloudflare API, after the reference of its zone, record and batch endpoints."""

from itertools import count

from aiohttp import web

from tests.dns_servers import SECRET, ZONE

ZONES = [{"id": "z0", "name": "other.test"}, {"id": "z1", "name": ZONE}]
PAGE_SIZE = 2


def reply(result, **extra):
    return web.json_response({"success": True, "errors": [], "result": result, **extra})


def refusal(status, message):
    return web.json_response(
        {"success": False, "errors": [{"message": message}], "result": None}, status=status
    )


def page(request, items):
    start = (int(request.query["page"]) - 1) * PAGE_SIZE
    return reply(items[start : start + PAGE_SIZE], result_info={"total_pages": -(-len(items) // PAGE_SIZE)})


@web.middleware
async def authenticate(request, handler):
    has_key = request.headers.get("X-Auth-Email") and request.headers.get("X-Auth-Key") == SECRET
    if has_key or request.headers.get("Authorization") == f"Bearer {SECRET}":
        return await handler(request)
    return refusal(403, f"invalid header {request.headers.get('Authorization')}")


class Cloudflare:
    def __init__(self):
        self.records = {}
        self.filters_zones = False
        self.before_batch = lambda: None
        self.was_emptied = False
        self._ids = map(str, count())
        self.app = web.Application(middlewares=[authenticate])
        self.app.router.add_get("/zones", self._zones)
        self.app.router.add_get("/zones/z{number}", self._zone)
        self.app.router.add_get("/zones/z1/dns_records", self._list)
        self.app.router.add_post("/zones/z1/dns_records/batch", self._batch)

    def add(self, **fields):
        record = {"id": next(self._ids), "proxied": False, **fields}
        self.records[record["id"]] = record
        return record

    def named(self, name):
        return [record for record in self.records.values() if record["name"] == name]

    async def _zones(self, request):
        named = [zone for zone in ZONES if zone["name"] == request.query["name"]]
        return page(request, named if self.filters_zones else ZONES)

    async def _zone(self, request):
        return reply(ZONES[int(request.match_info["number"])])

    async def _list(self, request):
        return page(request, self.named(request.query["name.exact"]))

    async def _batch(self, request):
        """One transaction of deletes, patches and posts, which resolvers may see in that order."""
        self.before_batch()
        body = {"deletes": [], "patches": [], "posts": []} | await request.json()
        for item in body["patches"] + body["posts"]:
            if not item.keys() >= {"name", "type", "ttl"} or 1 < item["ttl"] < 60:
                return refusal(400, "invalid record")
        if any(item["id"] not in self.records for item in body["deletes"] + body["patches"]):
            return refusal(404, "no such record")
        for item in body["deletes"]:
            gone = self.records.pop(item["id"])
            self.was_emptied |= all(other["type"] != gone["type"] for other in self.named(gone["name"]))
        for item in body["patches"]:
            self.records[item["id"]].update(item)
        return reply({"posts": [self.add(**item) for item in body["posts"]]})
