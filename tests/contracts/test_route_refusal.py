"""Contract tests for ports.routes.Proxy on a node that is cut off and can serve no route."""

import asyncio
import ssl
from contextlib import closing, suppress

import h2.connection
import pytest

from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.adapters.nftables import libnftables
from swarmpy.features.routes.adapter.proxy.proxy import HAProxy
from swarmpy.features.routes.adapter.proxy.sessions import Sessions
from swarmpy.features.routes.port.proxy import ProxyError
from tests.contracts.proxy_site import REMOTE, REMOTE_ADDRESS
from tests.contracts.route_sites import A, both, certificates, root, site, until_ended, until_open, versions

__all__ = ["site"]

REFUSING = {"cut_off": True, "refusing": True}
CURL_CANNOT_CONNECT = 7


async def is_refused(site, url="http://a.test", to="127.0.0.1"):
    curl = await site.start_curl(url, to=to)
    await curl.communicate()
    return curl.returncode == CURL_CANNOT_CONNECT


def drop_packets_to_remote(site):
    rule = f"type filter hook input priority 0; ip daddr {REMOTE_ADDRESS} drop;"
    run_in_netns(site.namespace, libnftables.run, f"table ip partition {{ chain input {{ {rule} }}; }}")


async def idle_connection(site, protocol):
    """Make one request, and return a task that ends when the proxy closes the connection."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname = False
    tls.verify_mode = ssl.CERT_NONE
    tls.set_alpn_protocols([protocol])
    sock = site.socket()
    sock.connect(("127.0.0.1", 443))
    reader, writer = await asyncio.open_connection(sock=sock, ssl=tls, server_hostname="a.test")
    if protocol == "h2":
        client = h2.connection.H2Connection()
        client.initiate_connection()
        headers = {":method": "GET", ":scheme": "https", ":authority": "a.test", ":path": "/"}
        client.send_headers(1, list(headers.items()), end_stream=True)
        writer.write(client.data_to_send())
    else:
        writer.write(b"GET / HTTP/1.1\r\nHost: a.test\r\n\r\n")
    await reader.readuntil(b'"task": "t1"')

    async def wait_closed():
        with closing(writer), suppress(ConnectionResetError):
            await reader.read()

    return asyncio.create_task(wait_closed())


@both
async def test_held_and_new_requests_get_no_answer_until_the_refusal_ends(site):
    await site.apply({A: ""})
    held = asyncio.create_task(site.get("a.test"))
    await asyncio.sleep(0.3)
    assert (await until_ended(site, held, {A: ""}, node=REFUSING)).status == 0
    assert (await site.get("a.test")).status == 0
    await site.apply({A: "t1"})
    assert (await site.get("a.test")).task == "t1"


@root
async def test_the_handshake_fails_on_both_ports_and_ip_versions(site):
    await site.apply({A: ""}, node=REFUSING)
    for url in ("http://a.test", "https://a.test"):
        assert [await is_refused(site, url, to) for to in ("127.0.0.1", "[::1]")] == [True, True]


@root
async def test_idle_connections_of_all_workers_are_closed_only_by_a_refusal(site):
    idle = []
    for node in ({}, {"cut_off": True}):
        await site.apply({"a.test": "t1"}, certificates(), node=node)
        idle += [await idle_connection(site, protocol) for protocol in ("http/1.1", "h2")]
    await site.apply({"a.test": ""}, node={"cut_off": True})
    assert not any(one.done() for one in idle[2:])
    await until_ended(site, asyncio.gather(*idle), {"a.test": ""}, node=REFUSING)


@root
@versions
async def test_a_held_post_that_was_reset_never_reaches_a_task(site, version):
    await site.apply({"a.test": ""}, certificates())
    held = asyncio.create_task(site.curl("https://a.test/die", version, "-d", "x"))
    await until_open(site, 1)
    assert (await until_ended(site, held, {"a.test": ""}, node=REFUSING)).status == 0
    await site.apply({"a.test": "t1"})
    await asyncio.sleep(0.5)
    assert ((await site.curl("https://a.test")).task, site.fatal) == ("t1", [])


@root
@versions
async def test_held_requests_are_ended_even_if_the_first_attempt_times_out(site, version, monkeypatch):
    async def time_out(*_):
        raise ProxyError("HAProxy did not answer within 5 s")

    await site.apply({"a.test": ""}, certificates())
    held = asyncio.create_task(site.curl("https://a.test/die", version, "-d", "x"))
    await until_open(site, 1)
    with monkeypatch.context() as patch:
        patch.setattr(Sessions, "end_all", time_out)
        with pytest.raises(ProxyError):
            await until_ended(site, held, {"a.test": ""}, node=REFUSING)
    assert (await held).status == 0
    await site.apply({"a.test": ""}, node=REFUSING)
    await site.apply({"a.test": "t1"})
    await asyncio.sleep(0.5)
    assert site.fatal == []


@root
@versions
async def test_a_post_that_a_lost_task_has_taken_gets_502_instead_of_a_reset(site, version):
    await site.listen(9)
    await site.apply({"a.test": REMOTE}, certificates())
    taken = asyncio.create_task(site.curl("https://a.test/slow", version, "-d", "x"))
    await site.entered.wait()
    drop_packets_to_remote(site)
    node = {**REFUSING, "lost": frozenset({REMOTE_ADDRESS})}
    assert (await until_ended(site, taken, {"a.test": REMOTE}, node=node)).status == 502


@root
async def test_a_task_that_is_being_stopped_finishes_its_request(site):
    await site.apply({A: "t1"})
    slow = asyncio.create_task(site.curl("http://a.test/slow", "-d", "x"))
    await site.entered.wait()
    await until_ended(site, asyncio.create_task(asyncio.sleep(2)), {A: ""}, node=REFUSING)
    site.release.set()
    assert (await slow).task == "t1"


@root
async def test_a_new_daemon_ends_the_refusal_of_the_last(site):
    await site.apply({A: "t1"}, node=REFUSING)
    site.proxy = HAProxy(site.directory)
    await site.apply({A: "t1"})
    assert (await site.get("a.test")).task == "t1"


@root
@pytest.mark.slow
async def test_a_refusal_lasts_only_while_it_is_renewed(site, monkeypatch):
    monkeypatch.setattr("swarmpy.features.routes.adapter.proxy.refusal.LEASE", 3)
    monkeypatch.setattr("swarmpy.features.routes.adapter.proxy.refusal.RENEW_INTERVAL", 0.2)
    await until_ended(site, asyncio.create_task(asyncio.sleep(3.5)), {A: "t1"}, node=REFUSING)
    assert await is_refused(site)
    await asyncio.sleep(3.1)
    assert (await site.get("a.test")).task == "t1"


@root
async def test_a_probe_needs_a_kernel_but_no_listener(site):
    drop_packets_to_remote(site)
    without_route = "192.0.2.1"
    addresses = ["127.0.0.1", "::1", REMOTE_ADDRESS, without_route]
    assert await site.proxy.probe(site.namespace, addresses, 0.2) == {"127.0.0.1", "::1"}
