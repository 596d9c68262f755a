"""The ACME port's contract, for the simulator's CA and for the real client against Pebble on loopback."""

import asyncio
import json
import socket
import subprocess
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from dataclasses import dataclass

import aiohttp
import pytest
from aiohttp import web
from msgspec.structs import replace

from swarmpy.features.routes.adapter.acme import AcmeClient
from swarmpy.features.routes.port.acme import Acme, AcmeError, OrderStatus
from swarmpy.lab.pebble import Pebble
from swarmpy.lab.processes import wait_until
from swarmpy.model.objects import AcmeAccount
from swarmpy.model.specs import SECOND
from swarmpy.model.specs.dns_provider import DnsProvider
from swarmpy.pki import server_certs
from swarmpy.sim.fakes.routes import acme as fake
from tests.contracts.loopback_servers import LOOPBACK, serve, server_identity, stop
from tests.plugins.prerequisites import require

HOST = "shop.example.test"
TOKEN = "s3cret/token"


def listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((LOOPBACK, port)) == 0


@pytest.fixture(scope="module")
def pebble(tmp_path_factory) -> Iterator[Pebble]:
    with running_pebble(tmp_path_factory.mktemp("pebble")) as ca:
        yield ca


@contextmanager
def running_pebble(folder, bindings=None) -> Iterator[Pebble]:
    require("pebble")
    with ExitStack() as stack:
        # Bound but not listening: with SO_REUSEADDR, a server can take the port and nothing else is given it.
        reserved = [stack.enter_context(socket.socket()) for _ in range(5)]
        for one in reserved:
            one.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            one.bind((LOOPBACK, 0))
        ca = Pebble(folder, "localhost", LOOPBACK, LOOPBACK, *(one.getsockname()[1] for one in reserved))
        log = stack.enter_context((folder / "log").open("w"))
        for command in ca.prepare(bindings=bindings).values():
            process = stack.enter_context(subprocess.Popen(command, stdout=log, stderr=log))
            stack.callback(process.kill)
        ports = (ca.port, ca.dns_port, ca.dns_management_port)
        wait_until(lambda: all(map(listening, ports)), 120, "Pebble did not start")
        yield ca


def new_account(directory: str, bundle: str = "") -> AcmeAccount:
    key = server_certs.new_key()
    return AcmeAccount(
        email="ops@example.test",
        directory=directory,
        ca_bundle=bundle,
        key=key,
        thumbprint=server_certs.thumbprint(key),
    )


@dataclass
class Site:
    """A client, and the web server and DNS zone that the CA validates."""

    acme: Acme
    account: AcmeAccount
    provider: DnsProvider
    thumbprint: str
    """What the web server answers with."""

    async def settled(self, order: str, kind: str = "http-01") -> OrderStatus:
        while (status := await self.acme.status(self.account, order, kind)).state == "wait":
            await asyncio.sleep(0.05)
        return status

    async def validate(self, host: str = HOST) -> tuple[str, OrderStatus]:
        order = await self.acme.place(self.account, host, "")
        return order, await self.answer(order, await self.settled(order))

    async def answer(self, order: str, status: OrderStatus, kind: str = "http-01") -> OrderStatus:
        await self.acme.answer(self.account, status.challenge)
        while (status := await self.settled(order, kind)).state == "answer":
            await asyncio.sleep(0.05)
        return status


@pytest.fixture
async def real(pebble: Pebble) -> AsyncIterator[Site]:
    """The web server also has the part of PowerDNS's API that Lexicon uses, and updates Pebble's DNS."""
    account = new_account(pebble.directory, pebble.ca_file.read_text())
    options = {"pdns_server": f"http://{LOOPBACK}:{pebble.http_port}", "auth_token": TOKEN}
    provider = DnsProvider(provider="powerdns", zones=("example.test",), options=options)
    site, sets = Site(AcmeClient(pebble.http_port), account, provider, account.thumbprint), {}

    async def challenge(request):
        return web.Response(text=f"{request.match_info['token']}.{site.thumbprint}")

    async def zone(request):
        if request.headers["X-API-Key"] != TOKEN:
            return web.Response(status=401, reason=f"unknown key {request.headers['X-API-Key']}")
        for change in (await request.json()).get("rrsets", ()):
            sets[change["name"]] = change
            url = f"http://{LOOPBACK}:{pebble.dns_management_port}"
            async with aiohttp.ClientSession(url, raise_for_status=True) as dns:
                await dns.post("/clear-txt", json={"host": change["name"]})
                for record in change["records"]:
                    await dns.post(
                        "/set-txt", json={"host": change["name"], "value": record["content"][1:-1]}
                    )
        return web.json_response({"kind": "Native", "rrsets": list(sets.values())})

    app = web.Application()
    app.router.add_get("/.well-known/acme-challenge/{token}", challenge)
    app.router.add_route("*", "/api/v1/servers/localhost/zones/example.test.", zone)
    runner = await serve(app, pebble.http_port)
    yield site
    await runner.cleanup()


@pytest.fixture
def simulated(monkeypatch) -> Site:
    monkeypatch.setattr(fake, "LATENCY", 0)
    account, acme = new_account("https://ca.test/dir"), fake.SimAcme(time.time_ns)
    site = Site(acme, account, DnsProvider(provider="any", zones=("example.test",)), account.thumbprint)
    acme.validation_time = 0
    acme.responders = dict.fromkeys((HOST, "localhost"), lambda: site.thumbprint)
    return site


@pytest.fixture(params=["simulated", pytest.param("real", marks=[pytest.mark.pebble, pytest.mark.slow])])
def site(request) -> Site:
    return request.getfixturevalue(request.param)


async def test_each_step_of_an_order_can_be_repeated_by_a_new_leader(site):
    order, status = await site.validate()
    assert status.state == "finalize"
    if isinstance(site.acme, AcmeClient):
        site.acme = AcmeClient()
    key = server_certs.new_key()
    for _ in range(2):
        await site.acme.finalize(site.account, order, server_certs.signing_request(key, HOST))
    first, again = await site.settled(order), await site.settled(order)
    assert (first.state, first.chain) == ("valid", again.chain)
    bundle = server_certs.read_bundle((first.chain + key).encode(), HOST)
    assert round((bundle.not_after - bundle.not_before) / SECOND / 86400) == 90
    suggested = await site.acme.renewal_time(site.account, first.chain)
    assert suggested == 0 or bundle.not_before < suggested < bundle.not_after  # Debian 12's Pebble has no ARI
    assert await site.acme.place(site.account, HOST, first.chain) != order


async def test_another_server_fails_the_self_check_and_the_order(site):
    await site.acme.self_check(site.account, "localhost")
    site.thumbprint = "another"
    with pytest.raises(AcmeError, match=r"localhost .*point"):
        await site.acme.self_check(site.account, "localhost")
    _, status = await site.validate()
    assert status.state == "invalid"
    assert status.error.startswith("the CA")


@pytest.mark.parametrize("removed", [False, True])
async def test_a_wildcard_is_validated_by_its_dns_record(site, removed):
    host = "*.apps.example.test"
    order = await site.acme.place(site.account, host, "")
    status = await site.settled(order, "dns-01")
    for present in (True, True, False, False) if removed else (True, True):
        await site.acme.set_record(site.provider, host, status.record, present=present)
    await site.answer(order, status, "dns-01")
    if not removed:
        await site.acme.finalize(
            site.account, order, server_certs.signing_request(server_certs.new_key(), host)
        )
    ended = await site.settled(order, "dns-01")
    assert (ended.state, ended.record) == ("invalid" if removed else "valid", status.record)


async def test_an_order_that_the_ca_has_forgotten_is_over(site):
    order = await site.acme.place(site.account, HOST, "")
    with pytest.raises(AcmeError) as caught:
        await site.acme.status(site.account, order + "x", "http-01")
    assert caught.value.final


async def test_an_abandoned_order_is_invalid(site):
    order = await site.acme.place(site.account, HOST, "")
    await site.acme.abandon(site.account, order)
    assert (await site.settled(order)).state == "invalid"


# ---- the real client only


@pytest.mark.pebble
async def test_an_external_account_binding_is_needed_only_to_create_the_account(tmp_path):
    key, wrong = server_certs.base64url(b"\xff" * 32), server_certs.base64url(b"x" * 32)
    with running_pebble(tmp_path, {"kid": key}) as ca:
        plain = replace(new_account(ca.directory, ca.ca_file.read_text()), email="", agreed=True)
        for account in (
            plain,
            replace(plain, eab_kid="kid", eab_key=wrong),
            replace(plain, eab_kid="x", eab_key=key),
        ):
            with pytest.raises(AcmeError, match="--acme-eab-kid"):
                await AcmeClient().place(account, HOST, "")
        order = await AcmeClient().place(replace(plain, eab_kid="kid", eab_key=key), HOST, "")
        used_up = replace(plain, eab_kid="kid", eab_key=wrong)
        assert (await AcmeClient().status(used_up, order, "http-01")).state == "answer"


@pytest.mark.pebble
async def test_connection_errors_name_their_cause_and_keep_the_order(real, pebble):
    other_root, _ = server_certs.create_ca("other", time.time_ns())
    plain = f"https://localhost:{pebble.http_port}/dir"
    for account, message in (
        (replace(real.account, ca_bundle=other_root), "cannot verify .*--acme-ca-file"),
        (replace(real.account, ca_bundle=""), "cannot verify .*--acme-ca-file"),
        (replace(real.account, directory=plain), "cannot verify"),
        (replace(real.account, directory=pebble.root_url), "not valid ACME"),
    ):
        with pytest.raises(AcmeError, match=message) as caught:
            await real.acme.place(account, HOST, "")
        assert not caught.value.final


@pytest.mark.pebble
async def test_a_new_email_keeps_the_account(real):
    order = await real.acme.place(real.account, HOST, "")
    for email in ("new@example.test", ""):
        real.account = replace(real.account, email=email)
        assert (await real.settled(order)).state == "answer"


@pytest.mark.pebble
async def test_dns_provider_errors_hide_the_credentials(real, monkeypatch):
    wrong = replace(real.provider, options={**real.provider.options, "auth_token": "wrong-token"})
    with pytest.raises(AcmeError, match=r"401 .*unknown key <auth_token>"):
        await real.acme.set_record(wrong, HOST, "x", present=True)
    with pytest.raises(AcmeError, match="DNS provider nosuch is unknown"):
        await real.acme.set_record(replace(wrong, provider="nosuch"), HOST, "x", present=True)


@pytest.mark.pebble
async def test_the_self_check_tolerates_a_node_that_is_down(real, monkeypatch):
    addresses = []

    def resolve(host, port, *_args, **_options):
        if host != HOST:
            return [(0, 0, 0, "", (host, port))]
        if not addresses:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [(0, 0, 0, "", (address, port)) for address in addresses]

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    with pytest.raises(AcmeError, match="does not resolve"):
        await real.acme.self_check(real.account, HOST)
    addresses.append("127.0.0.2")
    with pytest.raises(AcmeError, match=r"127.0.0.2, where port \d+ is closed \(Connection refused\)"):
        await real.acme.self_check(real.account, HOST)
    addresses.append(LOOPBACK)
    assert await real.acme.self_check(real.account, HOST) == ["127.0.0.2"]


@pytest.mark.parametrize("ours", [True, False])
async def test_the_self_check_follows_a_redirect_to_https(tmp_path, ours):
    """A CDN redirects in front of this cluster. So does the server that the name pointed to before."""
    account = new_account("https://ca.test/dir")

    async def handle(request):
        if not request.secure:
            raise web.HTTPFound(f"https://localhost:{runner.addresses[1][1]}{request.path}")
        text = f"{request.match_info['token']}.{account.thumbprint}"
        return web.Response(text=text) if ours else web.Response(status=404)

    app = web.Application()
    app.router.add_get("/.well-known/acme-challenge/{token}", handle)
    runner = await serve(app, 0)
    await web.TCPSite(runner, LOOPBACK, 0, ssl_context=server_identity(tmp_path)[2]).start()
    with nullcontext() if ours else pytest.raises(AcmeError, match="with HTTP 404"):
        await AcmeClient(runner.addresses[0][1]).self_check(account, "localhost")
    await stop(runner)


async def test_renewal_information_replaces_and_retry_after(tmp_path):
    """Debian's Pebble has neither ARI nor rate limits, so a scripted server stands in."""
    import josepy

    root, own, context = server_identity(tmp_path)
    refusals, orders = [], []

    async def handle(request):
        base, headers = f"https://{request.host}", {"Replay-Nonce": "AAAA", "Location": "https://localhost/1"}
        if request.path == "/dir":
            names = ("newNonce", "newAccount", "newOrder", "renewalInfo")
            return web.json_response({name: f"{base}/{name}" for name in names})
        if request.path == f"/renewalInfo/{server_certs.renewal_id(own.chain)}":
            window = {"start": "2040-01-01T00:00:00Z", "end": "2040-01-02T00:00:00Z"}
            return web.json_response({"suggestedWindow": window})
        if request.path == "/newOrder":
            orders.append(json.loads(josepy.b64decode(json.loads(await request.read())["payload"])))
            if refusals:
                status, kind = refusals.pop()
                problem = {"type": f"urn:ietf:params:acme:error:{kind}", "detail": "too many"}
                return web.json_response(problem, status=status, headers={"Retry-After": "7200"})
        return web.json_response({}, headers=headers)

    app = web.Application()
    app.router.add_route("*", "/{path:.*}", handle)
    runner = await serve(app, 0, context)
    acme, account = AcmeClient(), new_account(f"https://localhost:{runner.addresses[0][1]}/dir", root)
    try:
        assert 0 <= await acme.renewal_time(account, own.chain) // SECOND - 2208988800 <= 86400
        refusals.append((409, "alreadyReplaced"))
        await acme.place(account, HOST, own.chain)
        assert [order.get("replaces") for order in orders] == [server_certs.renewal_id(own.chain), None]
        refusals.append((429, "rateLimited"))
        with pytest.raises(AcmeError, match="too many; this is a rate limit") as caught:
            await acme.place(account, HOST, own.chain)
        assert (caught.value.retry_after, len(orders)) == (7200, 3)
    finally:
        await stop(runner)
