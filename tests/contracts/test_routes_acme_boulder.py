"""The leader's issuer with the real ACME client, against a server that behaves as Let's Encrypt's does."""

import asyncio
import json
from contextlib import asynccontextmanager
from importlib.metadata import Distribution
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from swarmpy.features.routes.adapter.acme import AcmeClient, client
from swarmpy.features.routes.leader import certificates as issuer
from swarmpy.features.routes.plan import certificates, orders
from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.model.commands import UpdateAcme
from swarmpy.model.streams.traffic import ANNOUNCE_TOKEN
from swarmpy.pki import server_certs
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.state.changes import Put
from tests.contracts.boulder import Boulder
from tests.contracts.loopback_servers import serve, server_identity, stop
from tests.features.routes.certificate_harness import HOST, Routed


class Client(AcmeClient):
    """The zone and the self-check are not the CA's business, and have their own tests."""

    def __init__(self, cluster):
        super().__init__()
        self.cluster = cluster

    async def self_check(self, account, host):
        return self.cluster.dead

    async def set_record(self, provider, host, value, *, present):
        (self.cluster.records.add if present else self.cluster.records.discard)(value)

    async def answer(self, account, challenge):
        assert bool(self.cluster.records) == challenge.endswith("dns-01")
        assert bool(self.cluster.tokens) == challenge.endswith("http-01"), "the proxies must have it by now"
        self.cluster.tokens.clear()
        await super().answer(account, challenge)
        if self.cluster.dies:
            self.cluster.dies = False
            raise asyncio.CancelledError


class Cluster(Routed):
    def __init__(self, ca, **settings):
        super().__init__(email=None, agreed=True, **settings)
        self.ca, self.records, self.dead, self.dies = ca, set(), [], False
        self.tokens = []
        self.put(Put(replace(self.state.cluster, feature_level=FEATURE_LEVEL)))

    @asynccontextmanager
    async def open_stream(self, _node, _kind, params):
        async def recv():
            self.tokens.append(ANNOUNCE_TOKEN.decode_request(params).token)
            return {}

        yield SimpleNamespace(recv=recv)

    def configure(self, **settings):
        key = server_certs.new_key()
        self.submit(UpdateAcme(key=key, thumbprint=server_certs.thumbprint(key), **settings))

    def use_dns(self):
        provider = {"provider": "route53", "zones": ["example.test"], "propagation_seconds": 0}
        self.secret("dns", json.dumps(provider).encode())
        self.configure(dns_secret="dns")

    async def attempt(self):
        """Let a new leader place an order, or continue the open one. Return the certificate."""
        if not self.item().order:
            self.next_order()
        return await self.take_step()

    async def take_step(self):
        """Let a new leader take the next step at its time. Return the certificate."""

        async def submit(command):
            self.submit(command)

        self.now = max(self.now, orders.next_step(self.now, self.state, self.item()).at)
        clock = SimpleNamespace(now=lambda: self.now)
        context = LeaderContext(
            self, submit, open_stream=self.open_stream, now=None, clock=clock, entropy=None
        )
        leader = issuer.CertificateIssuer(context, None, Client(self))
        await leader._run_step(self.state, orders.next_step(self.now, self.state, self.item()))
        return self.item()


@pytest.fixture
async def cluster(tmp_path, monkeypatch):
    monkeypatch.setattr(issuer, "POLL_DELAYS", (0,) * 12)
    monkeypatch.setattr(issuer, "VALIDATION_DELAYS", (0,) * 5)
    monkeypatch.setattr(client, "NOT_FOUND_DELAYS", (0,))
    root, _, context = server_identity(tmp_path)
    ca = Boulder()
    runner = await serve(ca.app, 0, context)
    yield Cluster(ca, directory=f"https://localhost:{runner.addresses[0][1]}/dir", ca_bundle=root)
    await stop(runner)


@pytest.mark.parametrize("marks_processing", [False, True])
@pytest.mark.parametrize("leader_dies", [False, True])
async def test_a_challenge_is_answered_once(cluster, marks_processing, leader_dies):
    cluster.ca.marks_processing, cluster.dies = marks_processing, leader_dies
    if leader_dies:
        with pytest.raises(asyncio.CancelledError):
            await cluster.attempt()
    item = await cluster.attempt()
    assert (item.failure, item.chain) == (None, cluster.ca.orders[0].chain)
    assert (cluster.ca.validations, cluster.ca.conflicts) == (1, 0)


@pytest.mark.parametrize("failure", ["", "Incorrect TXT record"])
async def test_dns_validation_reports_its_outcome_and_leaves_no_record(cluster, failure):
    cluster.use_dns()
    cluster.ca.failure = failure
    item = await cluster.attempt()
    assert failure in item.failure.message if failure else item.chain
    assert (cluster.ca.validations, cluster.records) == (1, set())


async def test_a_late_answer_does_not_hide_the_outcome(cluster):
    cluster.ca.failure, cluster.ca.marks_processing = "Connection refused", True
    acme, account = AcmeClient(), certificates.account_of(cluster.state)
    order = await acme.place(account, HOST, "")
    challenge = (await acme.status(account, order, "http-01")).challenge
    for _ in range(5):
        await acme.answer(account, challenge)
        status = await acme.status(account, order, "http-01")
    assert (status.state, "Connection refused" in status.error) == ("invalid", True)


async def test_a_validation_that_never_ends_does_not_hold_up_later_orders(cluster):
    cluster.use_dns()
    cluster.ca.marks_processing, cluster.ca.validation_reads = True, 1000
    assert "did not finish" in (await cluster.attempt()).failure.message
    assert not cluster.records
    cluster.ca.validation_reads = 0
    assert (await cluster.attempt()).chain == cluster.ca.orders[1].chain


async def test_an_object_that_a_replica_lacks_is_read_again(cluster):
    cluster.ca.lagging = True
    assert (await cluster.attempt()).chain


async def test_a_server_error_keeps_the_order_and_its_certificate(cluster):
    cluster.ca.broken = {"cert"}
    assert (await cluster.attempt()).failure.blocked_until == cluster.now + orders.MINUTE
    cluster.ca.broken = set()
    assert [(await cluster.attempt()).chain] == [order.chain for order in cluster.ca.orders]


async def test_a_renewal_reuses_an_authorization_of_another_challenge_type(cluster):
    await cluster.attempt()
    cluster.use_dns()
    assert (await cluster.attempt()).chain == cluster.ca.orders[1].chain
    assert cluster.ca.validations == 1


async def test_the_advice_for_a_refused_contact_works(cluster):
    cluster.configure(email="ops@example.com")
    assert "--acme-agree --acme-email none" in (await cluster.attempt()).failure.message
    cluster.configure(email="", agreed=True)
    assert (await cluster.attempt()).chain


async def test_a_failed_validation_names_the_dead_addresses(cluster):
    cluster.dead, cluster.ca.failure = ["192.0.2.7"], "During secondary validation: Timeout during connect"
    message = (await cluster.attempt()).failure.message
    assert ("no answer from 192.0.2.7" in message, cluster.ca.failure in message) == (True, True)


async def test_a_missing_package_of_the_provider_shows_before_the_renewal_is_due(cluster, monkeypatch):
    issued = await cluster.attempt()
    cluster.use_dns()
    find = Distribution.from_name
    with monkeypatch.context() as patch:
        patch.setattr(Distribution, "from_name", lambda name: find(name.replace("boto3", "absent")))
        for _ in range(3):
            assert "needs dns-lexicon[route53]" in (await cluster.take_step()).failure.message
    assert (await cluster.take_step()).failure is None
    assert cluster.now < issued.received_at + orders.HOUR
    assert len(cluster.ca.orders) == 1
