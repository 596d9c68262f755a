"""A zone behind the DNS port, its sample records, and fixtures that serve it with BIND or PowerDNS."""

from types import SimpleNamespace

import dns.message
import dns.query
import dns.tsig
import dns.update
import pytest
import requests
from msgspec.structs import replace

from swarmpy.features.addresses.adapter.dns import DnsClient, rfc2136
from swarmpy.features.addresses.plan.dns_sets import RecordSet
from swarmpy.model.specs.dns_provider import DnsProvider
from tests import dns_servers
from tests.dns_servers import SECRET, ZONE
from tests.restic_servers import free_ports

NAME, WILDCARD = f"edge.{ZONE}", f"*.{ZONE}"
ONE, TWO, THREE = "192.0.2.1", "192.0.2.2", "192.0.2.3"


def records(*addresses, ttl=60):
    return RecordSet(frozenset(addresses), ttl)


class Zone(SimpleNamespace):
    def __init__(self, name, options, **more):
        provider = DnsProvider(provider=name, zones=(ZONE,), options=options)
        super().__init__(**{"port": DnsClient(60), "provider": provider, **more})

    def configure(self, **options):
        self.provider = replace(self.provider, options=self.provider.options | options)

    async def read(self, name=NAME):
        return await self.port.read(self.provider, name)

    async def replace(self, old, new, name=NAME, kind="A"):
        await self.port.replace(self.provider, name, kind, old, new)


def resolver(port):
    def look_up(name, kind):
        (found,) = dns.query.tcp(dns.message.make_query(name, kind), "127.0.0.1", port=port).answer
        return records(*map(str, found), ttl=found.ttl)

    return look_up


@pytest.fixture
def bind(monkeypatch):
    (port,) = free_ports("127.0.0.1", 1)
    monkeypatch.setattr(rfc2136, "PORT", port)

    def seed(name, kind, *values):
        update = dns.update.UpdateMessage(ZONE, keyring=dns.tsig.Key("writer", SECRET))
        update.add(f"{name}.", 900, kind, *values)
        assert not dns.query.tcp(update, "127.0.0.1", port=port).rcode()

    options = {"auth_token": f"hmac-sha256:writer:{SECRET}", "ddns_server": "127.0.0.1"}
    with dns_servers.bind("127.0.0.1", port):
        yield Zone("ddns", options, seed=seed, look_up=resolver(port))


@pytest.fixture
def powerdns(tmp_path):
    def call(method, body=None):
        path = f"{url}/api/v1/servers/localhost/zones/{ZONE}."
        reply = requests.request(method, path, json=body, headers={"X-API-Key": SECRET})
        assert reply.ok, reply.text
        return reply

    def seed(name, kind, *values, disabled=False, **more):
        listed = [{"content": value, "disabled": disabled} for value in values]
        change = {"name": f"{name}.", "type": kind, "ttl": 900, "changetype": "REPLACE", "records": listed}
        call("PATCH", {"rrsets": [change | more]})

    with dns_servers.powerdns(tmp_path) as (url, port):
        options = {"auth_token": SECRET, "pdns_server": url}
        yield Zone("powerdns", options, seed=seed, look_up=resolver(port), call=call)
