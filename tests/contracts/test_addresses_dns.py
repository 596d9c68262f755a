"""The DNS port: the fake, BIND, PowerDNS, moto as Route 53, and a scripted Cloudflare.

Each provider's fixture can `seed` and `look_up` records without the adapter.
"""

import asyncio
import random

import pytest
import requests
from aiohttp import test_utils, web
from msgspec.structs import replace

from swarmpy.features.addresses.adapter.dns import DnsClient
from swarmpy.features.addresses.plan.dns_sets import RecordSet
from swarmpy.features.addresses.port.dns import DnsError
from swarmpy.model.labels.routes import HEALTH_PATH
from swarmpy.sim.fakes.dns_records import SimDns
from tests import dns_servers
from tests.cloudflare_api import ZONES, Cloudflare
from tests.contracts.dns_zones import NAME, ONE, THREE, TWO, WILDCARD, Zone, bind, powerdns, records
from tests.dns_servers import SECRET, ZONE

__all__ = ["bind", "powerdns"]

NONE = RecordSet()
BIND = pytest.param("bind", marks=[pytest.mark.bind, pytest.mark.root])
POWERDNS = pytest.param("powerdns", marks=[pytest.mark.powerdns, pytest.mark.slow])
ROUTE53 = pytest.param("route53", marks=pytest.mark.slow)


@pytest.fixture
def fake():
    port = SimDns(random.Random(0))

    def seed(name, kind, *values):
        port.sets[name, kind] = records(*values, ttl=900)
        if kind == "CNAME":
            port.aliases.add(name)

    return Zone("ddns", {}, port=port, seed=seed, look_up=lambda *key: port.sets[key])


@pytest.fixture(scope="module")
def moto(tmp_path_factory):
    with dns_servers.moto(tmp_path_factory.mktemp("moto")) as url:
        yield url


@pytest.fixture
def route53(moto, monkeypatch):
    import botocore.session

    monkeypatch.setenv("AWS_ENDPOINT_URL", moto)
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    requests.post(f"{moto}/moto-api/reset").raise_for_status()
    keys = {"aws_access_key_id": "access-key", "aws_secret_access_key": SECRET}
    client = botocore.session.get_session().create_client("route53", "us-east-1", endpoint_url=moto, **keys)
    zone_id = client.create_hosted_zone(Name=ZONE, CallerReference="1")["HostedZone"]["Id"]

    def seed(name, kind, *values):
        item = {"Name": name, "Type": kind, "TTL": 900, "ResourceRecords": [{"Value": one} for one in values]}
        batch = {"Changes": [{"Action": "CREATE", "ResourceRecordSet": item}]}
        client.change_resource_record_sets(HostedZoneId=zone_id, ChangeBatch=batch)

    def look_up(name, kind):
        listed = client.list_resource_record_sets(HostedZoneId=zone_id)["ResourceRecordSets"]
        (found,) = (item for item in listed if (item["Name"], item["Type"]) == (f"{name}.", kind))
        return records(*(one["Value"] for one in found["ResourceRecords"]), ttl=found["TTL"])

    options = {"auth_access_key": "access-key", "auth_access_secret": SECRET}
    yield Zone("route53", options, seed=seed, look_up=look_up, client=client)
    client.close()


@pytest.fixture
async def cloudflare(monkeypatch):
    api = Cloudflare()

    def seed(name, kind, *values, **more):
        for value in values:
            api.add(name=name, type=kind, content=value, **{"ttl": 900, **more})

    def look_up(name, kind):
        found = [record for record in api.named(name) if record["type"] == kind]
        (ttl,) = {record["ttl"] for record in found}
        return records(*(record["content"] for record in found), ttl=ttl)

    async with test_utils.TestServer(api.app) as server:
        monkeypatch.setattr("swarmpy.features.addresses.adapter.dns.cloudflare.API", str(server.make_url("")))
        yield Zone("cloudflare", {"auth_token": SECRET}, seed=seed, look_up=look_up, api=api)
    assert not api.was_emptied


@pytest.fixture(params=["fake", BIND, POWERDNS, ROUTE53, "cloudflare"])
def zone(request):
    return request.getfixturevalue(request.param)


@pytest.mark.parametrize("name", [ZONE, WILDCARD])
async def test_only_one_set_changes_and_it_gets_the_new_ttl(zone, name):
    others = {(NAME, "A"): ONE, (name, "AAAA"): "2001:db8::1", (name, "TXT"): '"text"'}
    for key, value in others.items():
        zone.seed(*key, value)
    zone.seed(name, "A", ONE, TWO)
    old = await zone.read(name)
    assert old == {"A": records(ONE, TWO, ttl=900), "AAAA": records("2001:db8::1", ttl=900)}
    await zone.replace(old["A"], records(TWO, THREE), name)
    assert zone.look_up(name, "A") == records(TWO, THREE)
    for key, value in others.items():
        assert zone.look_up(*key) == records(value, ttl=900)


async def test_a_name_under_a_wildcard_is_created_rewritten_and_replaced(zone):
    zone.seed(WILDCARD, "AAAA", "2001:db8::9")
    assert await zone.read() == {"A": NONE, "AAAA": NONE}
    old = NONE
    for new in map(records, ("2001:db8::1", "2001:db8::1", "2001:db8::2")):
        await zone.replace(old, new, kind="AAAA")
        assert zone.look_up(NAME, "AAAA") == new
        old = new
    assert zone.look_up(WILDCARD, "AAAA") == records("2001:db8::9", ttl=900)


async def test_a_change_from_an_outdated_listing_is_refused(zone):
    zone.seed(NAME, "A", ONE, TWO)
    for outdated in (NONE, records(ONE)):
        with pytest.raises(DnsError, match="somebody else changed"):
            await zone.replace(outdated, records(THREE))
    assert zone.look_up(NAME, "A") == records(ONE, TWO, ttl=900)


async def test_a_cname_is_refused(zone):
    zone.seed(NAME, "CNAME", f"{ZONE}.")
    with pytest.raises(DnsError, match="is a CNAME"):
        await zone.read()


@pytest.mark.parametrize("zone", [BIND, POWERDNS, "cloudflare"], indirect=True)
async def test_bad_credentials_are_an_error_that_does_not_quote_them(zone):
    for token in (
        f"hmac-sha256:reader:{SECRET}",
        f"hmac-sha256:other:{SECRET}",
        f"rot13:writer:{SECRET}",
        "",
    ):
        zone.configure(auth_token=token)
        with pytest.raises(DnsError, match=r"REFUSED|know the key|HTTP 40[13]|auth_token") as error:
            await zone.replace(NONE, records(ONE))
        assert SECRET not in str(error.value)


@pytest.mark.parametrize("zone", [BIND], indirect=True)
async def test_bind_refuses_a_delegated_name_and_a_zone_that_it_lacks(zone):
    zone.seed(f"sub.{ZONE}", "NS", f"ns.{ZONE}.")
    with pytest.raises(DnsError, match="not authoritative"):
        await zone.read(f"edge.sub.{ZONE}")
    zone.provider = replace(zone.provider, zones=("test",))
    with pytest.raises(DnsError, match="NOTAUTH"):
        await zone.read()


@pytest.mark.parametrize("zone", [POWERDNS], indirect=True)
async def test_powerdns_keeps_disabled_records_and_comments(zone):
    zone.seed(NAME, "A", ONE, disabled=True, comments=[{"content": "spare", "account": ""}])
    await zone.replace(NONE, records(TWO))
    (found,) = (item for item in zone.call("GET").json()["rrsets"] if item["type"] == "A")
    assert {item["content"]: item["disabled"] for item in found["records"]} == {ONE: True, TWO: False}
    assert found["comments"][0]["content"] == "spare"


@pytest.mark.slow
async def test_route53_does_not_guess_between_zones_of_one_name(route53):
    route53.client.create_hosted_zone(Name=ZONE, CallerReference="2")
    with pytest.raises(DnsError, match="2 hosted zones"):
        await route53.read()


def test_route53_lists_a_wildcard_in_octal_and_may_have_routing_policies():
    from swarmpy.features.addresses.adapter.dns.route53_child import own_sets

    item = {"Name": f"\\052.{ZONE}.", "Type": "A"}
    assert own_sets([item], WILDCARD) == {"A": item}
    for field in ("AliasTarget", "SetIdentifier"):
        with pytest.raises(DnsError, match="simple record"):
            own_sets([item | {field: "x"}], WILDCARD)


@pytest.mark.parametrize(
    ("name", "kind", "value"), [(NAME, "A", ONE), (NAME, "AAAA", "2001:DB8::1"), (WILDCARD, "A", ONE)]
)
async def test_cloudflare_exposes_no_origin_of_a_proxied_name(cloudflare, name, kind, value):
    cloudflare.seed(name, kind, value, proxied=True, ttl=1)
    await cloudflare.replace((await cloudflare.read())["A"], records(TWO))
    assert all(record["proxied"] for record in cloudflare.api.records.values())
    assert (await cloudflare.read())["A"] == records(TWO, ttl=None)


async def test_cloudflare_deletes_nothing_if_the_remaining_record_has_vanished(cloudflare):
    cloudflare.seed(NAME, "A", ONE, TWO)
    cloudflare.api.before_batch = cloudflare.api.records.popitem
    with pytest.raises(DnsError, match="404"):
        await cloudflare.replace(records(ONE, TWO), records(TWO))
    assert cloudflare.look_up(NAME, "A").addresses == {ONE}


async def test_cloudflare_takes_a_global_key_and_only_the_right_zone_id(cloudflare):
    cloudflare.configure(auth_username="ops@example.test", zone_id="z1")
    assert (await cloudflare.read())["A"] == NONE
    cloudflare.configure(zone_id="z0")
    with pytest.raises(DnsError, match="zone_id is not that of"):
        await cloudflare.read()


@pytest.mark.parametrize("options", [{}, {"zone_id": "z1"}])
@pytest.mark.parametrize(
    ("shown", "encoded"), [("bücher.test", "xn--bcher-kva.test"), ("faß.test", "xn--fa-hia.test")]
)
async def test_cloudflare_lists_a_zone_in_unicode(cloudflare, monkeypatch, shown, encoded, options):
    monkeypatch.setitem(ZONES[1], "name", shown)
    cloudflare.api.filters_zones = True
    cloudflare.provider = replace(cloudflare.provider, zones=(encoded,))
    cloudflare.configure(**options)
    await cloudflare.replace(NONE, records(ONE), name=encoded)
    assert (await cloudflare.read(encoded))["A"] == records(ONE)


def answering(path, status, text, delay=0):
    async def answer(_request):
        await asyncio.sleep(delay)
        return web.Response(status=status, text=text)

    app = web.Application()
    app.router.add_get(path, answer)
    return test_utils.TestServer(app)


@pytest.mark.parametrize(("text", "delay"), [("", 0), ("{}", 0), ("<html>", 0), ('{"rrsets": []}', 30)])
async def test_a_doubtful_listing_is_an_error_and_not_an_empty_set(text, delay):
    async with answering("/{path:.*}", 200, text, delay) as server:
        options = {"auth_token": SECRET, "pdns_server": str(server.make_url(""))}
        with pytest.raises(DnsError, match=r"malformed|no answer"):
            await Zone("powerdns", options, port=DnsClient(0.3)).read()


@pytest.mark.parametrize(
    ("status", "text", "result"), [(200, "ok", True), (503, "", False), (200, "login", None)]
)
async def test_only_the_health_path_of_a_node_passes_a_probe(status, text, result):
    async with answering(HEALTH_PATH, status, text) as server:
        assert await DnsClient().probe("127.0.0.1", server.port, server.port) is result
