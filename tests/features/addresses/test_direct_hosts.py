"""What `doctor --cluster` says about the DNS records of the routes' hosts."""

import asyncio
import json

import pytest
from msgspec.structs import replace

from swarmpy.api import host_names
from swarmpy.features.addresses.plan.public_addresses import LABEL
from swarmpy.model.dns_records import DnsRecords
from swarmpy.model.labels import ROUTES_LABEL
from swarmpy.model.network.floating import Floating
from swarmpy.model.network.resolution import Resolution
from swarmpy.model.objects import Address, Service
from swarmpy.state.changes import Put
from tests.api.conftest import SPEC, rig

__all__ = ["rig"]

NODES = "10.0.0.1 10.0.0.2"
PUBLIC = "203.0.113.3"


def managed(name, **fields):
    return Address(id="address", name=name, dns=DnsRecords(), **fields)


@pytest.fixture
def findings(rig, monkeypatch):
    """Route the hosts, and return the findings. `zone` has CNAMEs or addresses; other names get no answer."""

    async def run(hosts, zone, *objects):
        async def resolve(name):
            if name not in zone:
                await asyncio.Event().wait()
            if zone[name] in zone:
                return await resolve(zone[name])
            return Resolution(name, frozenset(zone[name].split()))

        monkeypatch.setattr(host_names, "resolve", resolve)
        labels = {ROUTES_LABEL: ";".join(f"{host},port=80,tls=off" for host in hosts.split())}
        service = Service(id="web", name="web", spec=json.dumps({**SPEC, "Labels": labels}))
        node = next(one for one in rig.control.current.nodes if one.hostname == "host3")
        node = replace(node, spec=json.dumps({"Labels": {LABEL: PUBLIC}}))
        rig.control.evolve([Put(one) for one in (service, node, *objects)])
        _, report = await rig.call("GET", "/swarmpy/v1/doctor")
        return [one for one in report["findings"] if one["kind"] == "route-dns"]

    return run


async def test_hosts_are_grouped_by_the_nodes_that_they_resolve_to(findings):
    zone = {"a.test": NODES, "www.a.test": "a.test", "swarmpy-doctor.b.test": f"{PUBLIC} 192.0.2.9"}
    found = {one["name"]: one for one in await findings("a.test www.a.test *.b.test *", zone)}
    assert found.keys() == {"a.test, www.a.test", "*.b.test"}
    assert "straight to host1, host2," in found["a.test, www.a.test"]["detail"]
    assert "straight to host3," in found["*.b.test"]["detail"]


@pytest.mark.parametrize(
    ("record", "address", "severities"),
    [
        pytest.param("192.0.2.9", managed("edge.test"), [], id="load balancer"),
        pytest.param("", managed("edge.test"), [], id="no record"),
        pytest.param(
            "10.0.0.1", Address(id="address", name="10.0.0.1", floating=Floating()), [], id="floating"
        ),
        pytest.param(NODES, managed("x.a.test"), [], id="managed"),
        pytest.param(NODES, managed("*.a.test"), [], id="managed wildcard"),
        pytest.param("edge.test", managed("edge.test"), [], id="CNAME of a managed name"),
        pytest.param(NODES, managed("edge.test"), ["warning"], id="copy of a managed name"),
        pytest.param(NODES, managed("x.a.test", suspended=True), ["warning"], id="suspended"),
    ],
)
async def test_only_records_that_nothing_keeps_are_a_risk(findings, record, address, severities):
    found = await findings("x.a.test", {"x.a.test": record, "edge.test": NODES}, address)
    assert [one["severity"] for one in found] == severities


async def test_a_lookup_that_hangs_is_noted_and_hides_no_other(findings, monkeypatch):
    monkeypatch.setattr(host_names, "TIMEOUT", 0.3)
    found = await findings("a.test b.test", {"b.test": NODES})
    assert [(one["name"], one["severity"]) for one in found] == [("b.test", "warning"), ("a.test", "note")]
