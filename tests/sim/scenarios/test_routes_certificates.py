"""Certificates for routes in a simulated cluster whose leader fails."""

import asyncio
import json
import logging

import pytest

from swarmpy.features.routes.port.acme import AcmeError
from swarmpy.model import commands as c
from swarmpy.model.specs import SECOND
from swarmpy.pki import server_certs
from tests.sim.scenarios.routed_cluster import HOST, Routed
from tests.sim.selection import sample


@pytest.mark.parametrize(
    "method", sample(["place", "status", "answer", "finalize", "set_record"], "place", "set_record")
)
def test_a_new_leader_completes_the_order(method):
    cluster = Routed()
    host = "*.example.test" if method == "set_record" else HOST

    async def scenario():
        provider = {"provider": "any", "zones": ["example.test"], "propagation_seconds": 5}
        secret = c.CreateFile(
            kind="secret", id="dns", spec='{"Name":"dns"}', data=json.dumps(provider).encode()
        )
        await cluster.submit(secret)
        await cluster.configure(email="ops@example.test", dns_secret="dns" if host != HOST else "")
        killed = cluster.kill_leader_after(method)
        await cluster.route(f"{host},port=80")
        await killed
        await cluster.until(lambda: cluster.pem(host), 120)
        await asyncio.sleep(20)
        # An order whose URL was lost with the leader is never validated.
        lost = ["answer"] if method == "place" else []
        assert [order.state for order in cluster.ca.orders] == [*lost, "valid"]
        assert server_certs.read_bundle(cluster.pem(host), host).chain == cluster.ca.orders[-1].chain
        [stored] = (await cluster.state()).certificates
        assert (len(stored.ordered_at), stored.order, stored.failure) == (len(cluster.ca.orders), "", None)
        assert not cluster.ca.records
        assert cluster.ca.orders[-1].answers == 1

    cluster.run(scenario)


def test_orders_wait_for_the_email_and_dns_and_a_failed_renewal_keeps_the_certificate(caplog):
    cluster = Routed()
    caplog.set_level(logging.INFO)
    cluster.ca.lifetime = 200 * SECOND

    async def failure():
        [stored] = (await cluster.state()).certificates
        return stored.failure.message

    async def scenario():
        responder = cluster.ca.responders.pop(HOST)
        await cluster.configure()
        await cluster.route(f"{HOST},port=80")
        await asyncio.sleep(5)
        assert not list((await cluster.state()).certificates)
        await cluster.configure(email="ops@example.test")
        await asyncio.sleep(10)
        assert "does not point" in await failure()
        assert not cluster.ca.orders
        cluster.ca.responders[HOST] = responder
        await cluster.until(cluster.pem)
        first = cluster.pem()
        cluster.ca.outage = AcmeError("maintenance")
        await asyncio.sleep(110)
        assert (await failure(), cluster.pem()) == ("maintenance", first)
        cluster.ca.outage = None
        await cluster.until(lambda: cluster.pem() not in (None, first), 70)
        assert [order.replaces for order in cluster.ca.orders] == ["", cluster.ca.orders[0].chain]

    cluster.run(scenario)
    assert caplog.text.count("route certificate failed") == caplog.text.count("route certificate stored") == 2
    assert "PRIVATE KEY" not in caplog.text


def test_internal_and_own_certificates_reach_every_node_but_not_the_workers_disk():
    cluster = Routed()

    def own():
        now = cluster.box("m1").clock.now()
        bundle = server_certs.issue(*server_certs.create_ca("own", now), HOST, now)
        return (bundle.chain + bundle.key).encode()

    async def scenario():
        await cluster.route(f"{HOST},port=80,tls=internal; b.{HOST},port=80,tls=internal")
        await cluster.until(lambda: cluster.pem() and cluster.pem(f"b.{HOST}"))
        first, second = own(), own()
        await cluster.submit(c.CreateFile(kind="secret", id="own", spec='{"Name":"own"}', data=first))
        await cluster.route(f"{HOST},port=80,tls=secret:own")
        await cluster.until(lambda: cluster.pem() == first)
        await cluster.submit(c.ReviseFile(kind="secret", id="own", new_id="own2", data=second))
        await cluster.until(lambda: cluster.pem() == second)
        assert list(cluster.held("w1").pems) == [HOST]
        await asyncio.sleep(5)
        disk = cluster.node("w1")._deps.disk
        assert not any(b"PRIVATE KEY" in disk.read(f"agent/{name}") for name in disk.list("agent"))
        await cluster.submit(c.RemoveService(service="web"))
        await asyncio.sleep(5)
        assert not list((await cluster.state()).certificates)
        assert not cluster.held("w1").pems
        assert not cluster.ca.orders

    cluster.run(scenario)
