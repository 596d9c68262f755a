"""The ACME settings and the internal CA in the API."""

import json

from swarmpy.model.commands import CreateInternalCA
from swarmpy.model.objects import InternalCA, Service
from swarmpy.state.changes import Put
from tests.api.conftest import Rig

PATH = "/swarmpy/v1/acme"


async def test_settings_and_the_root_are_shown_but_no_key(rig: Rig) -> None:
    assert (await rig.call("GET", "/swarmpy/v1/internal-ca"))[0] == 404
    await rig.control.submit(CreateInternalCA(authority=InternalCA("root", "PRIVATE KEY")))
    settings = {"Email": "ops@example.test", "Directory": "https://ca.test/dir", "EABKeyID": "kid"}
    assert (await rig.call("POST", PATH, {**settings, "EABKey": "k" * 43}))[0] == 200
    for bad in ({"Email": "ops"}, {"Email": 1}, {"Key": "x"}, {"DNSSecret": "nosuch"}):
        assert (await rig.call("POST", PATH, bad))[0] == 400
    assert await rig.call("GET", PATH) == (
        200,
        {**settings, "CABundle": "", "DNSSecret": "", "SelfCheck": True, "Agreed": True},
    )
    assert await rig.call("GET", "/swarmpy/v1/internal-ca") == (200, {"Certificate": "root"})
    for path in ("/swarm", "/info", "/swarmpy/v1/summary", "/swarmpy/v1/status"):
        status, reply = await rig.call("GET", path)
        assert (status, "PRIVATE KEY" in json.dumps(reply)) == (200, False)


async def test_routes_are_listed_with_what_keeps_their_certificate_from_being_ordered(rig: Rig) -> None:
    labels = {"io.swarmpy.routes": "a.test,port=80;b.test/x,port=80,tls=off"}
    spec = {"Name": "shop", "Labels": labels, "TaskTemplate": {"ContainerSpec": {"Image": "shop"}}}
    rig.control.evolve([Put(Service(id="s", name="shop", spec=json.dumps(spec)))])
    status, reply = await rig.call("GET", "/swarmpy/v1/routes")
    secure, plain = reply["routes"]
    assert (status, secure["url"], plain["url"]) == (200, "https://a.test", "http://b.test/x")
    assert (secure["tasks"], plain["certificate"]["state"]) == ({"serving": 0, "desired": 1}, "off")
    assert (secure["certificate"]["state"], "--acme-agree" in secure["certificate"]["error"]) == (
        "failed",
        True,
    )
