"""/swarmpy/v1/traffic."""

import json

from msgspec.structs import replace

from swarmpy.model.labels import ROUTES_LABEL
from swarmpy.model.streams.traffic import Traffic, Versions
from swarmpy.state.changes import Put
from tests.traffic import counts


async def test_services_with_routes_have_figures_for_each_version(rig):
    service = await rig.create()
    await rig.create(Name="db")
    stored = rig.control.current.services[service]
    spec = json.loads(stored.spec) | {"Labels": {ROUTES_LABEL: "shop.example.test"}}
    rig.control.current = rig.control.current.with_changes([Put(replace(stored, spec=json.dumps(spec)))])
    versions = Versions(counts(90, ms=8), counts(10, errors=4, ms=60_000))
    rig.control.recent_traffic = Traffic({"web": versions}, {"removed": "no answer"}, 4.0)

    status, body = await rig.call("GET", "/swarmpy/v1/traffic")
    assert (status, body["seconds"], body["missing"]) == (200, 4, [])
    (web,) = body["services"]
    assert web["total"] == {
        "requests": 100, "errors": 4, "requests_per_second": 25, "p50_ms": 7.8, "p95_ms": 10_000, "p99_ms": 10_000,
    }  # fmt: skip
    assert (web["service"], web["stable"]["errors"], web["canary"]["requests"]) == (service, 0, 10)
    assert (await rig.call("GET", "/swarmpy/v1/traffic?service=db"))[1]["services"] == []
    assert [(await rig.call("GET", f"/swarmpy/v1/traffic?service={name}"))[0] for name in ("", "no")] == [
        400,
        404,
    ]
