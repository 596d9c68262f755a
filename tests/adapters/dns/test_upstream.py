"""Forwarding of external names: the client gets a timely reply whatever the upstream servers do."""

import asyncio

import dns.flags
import dns.message
import dns.rcode
import pytest

from swarmpy.adapters.dns import DnsLimits, NetworkDnsServers
from swarmpy.adapters.dns.upstream import Forwarder, ResolvConf
from swarmpy.model.network.dataplane import DnsAnswer
from tests.adapters.dns.servers import (
    OWN_NETNS,
    PORT,
    UpstreamServer,
    address,
    answering,
    ask,
    exchange,
    texts,
)
from tests.plugins.event_loops import virtual_now


@pytest.fixture
async def others():
    started: list[UpstreamServer] = []

    async def start(script) -> UpstreamServer:
        started.append(await UpstreamServer(script).start())
        return started[-1]

    yield start
    for item in started:
        await item.stop()


@pytest.fixture
def no_retransmission(upstream) -> None:
    """For tests that count queries in real time, where a busy host would cause a second one."""
    upstream._stagger = upstream._deadline


def write(resolv_conf, *servers: str) -> None:
    resolv_conf.write_text("# made by a test\nsearch x\n" + "".join(f"nameserver {s}\n" for s in servers))


@pytest.mark.parametrize("tcp", [False, True], ids=["udp", "tcp"])
async def test_unknown_names_are_forwarded_to_node_resolvers(server, others, resolv_conf, tcp) -> None:
    other = await others(answering("192.0.2.7"))
    write(resolv_conf, other.address)
    for _ in range(5):
        query = await ask(server, "eXample.org", tcp=tcp)
        assert texts(query) == ["192.0.2.7"]
    ids = {seen.id for seen in other.seen}
    assert len(ids) >= 4
    assert len({port for _, port in other.peers}) >= 4
    assert str(other.seen[0].question[0].name) == "eXample.org."


async def test_resolv_conf_changes_take_effect(server, others, resolv_conf) -> None:
    first, second = await others(answering("192.0.2.1")), await others(answering("192.0.2.2"))
    assert (await ask(server, "example.org")).rcode() == dns.rcode.SERVFAIL  # there is no file yet
    write(resolv_conf, first.address)
    assert texts(await ask(server, "example.org")) == ["192.0.2.1"]
    write(resolv_conf, second.address)
    assert texts(await ask(server, "example.org")) == ["192.0.2.2"]
    resolv_conf.unlink()
    assert (await ask(server, "example.org")).rcode() == dns.rcode.SERVFAIL


async def test_answer_can_specify_upstream_servers(server, table, others, resolv_conf) -> None:
    node, special = await others(answering("192.0.2.1")), await others(answering("192.0.2.2"))
    write(resolv_conf, node.address)
    table.answers["special.org"] = DnsAnswer(forward=True, upstream=(special.address,))
    assert texts(await ask(server, "special.org")) == ["192.0.2.2"]
    assert not node.seen


@pytest.mark.usefixtures("no_retransmission")
async def test_upstream_reply_is_passed_through(server, others, resolv_conf) -> None:
    def script(query, tcp):
        reply = dns.message.make_response(query)
        reply.set_rcode(dns.rcode.NXDOMAIN)
        return reply

    other = await others(script)
    write(resolv_conf, other.address)
    assert (await ask(server, "nowhere.org")).rcode() == dns.rcode.NXDOMAIN
    assert len(other.seen) == 1


@pytest.mark.virtual_time
async def test_unresponsive_server_is_hedged_then_tried_last(server, others, resolv_conf) -> None:
    silent, well = await others(lambda query, tcp: None), await others(answering("192.0.2.2"))
    write(resolv_conf, silent.address, well.address)
    started = virtual_now()
    assert texts(await ask(server, "example.org")) == ["192.0.2.2"]
    assert 0.15 < virtual_now() - started < 3
    assert texts(await ask(server, "example.org")) == ["192.0.2.2"]
    assert len(silent.seen) == 1


@pytest.mark.parametrize("code", ["SERVFAIL", "REFUSED", "NOTIMP"])
async def test_error_reply_tries_next_server_immediately(server, others, resolv_conf, code) -> None:
    def script(query, tcp):
        reply = dns.message.make_response(query)
        reply.set_rcode(dns.rcode.from_text(code))
        return reply

    poor, well = await others(script), await others(answering("192.0.2.2"))
    write(resolv_conf, poor.address, well.address)
    assert texts(await ask(server, "example.org")) == ["192.0.2.2"]
    write(resolv_conf, poor.address)
    assert (await ask(server, "example.org")).rcode() == dns.rcode.from_text(code)


@pytest.mark.virtual_time
async def test_unreachable_server(server, others, resolv_conf) -> None:
    well = await others(answering("192.0.2.2"))
    write(resolv_conf, address(), "not-an-address", well.address)
    started = virtual_now()
    assert texts(await ask(server, "example.org")) == ["192.0.2.2"]
    write(resolv_conf, address())
    assert (await ask(server, "example.org")).rcode() == dns.rcode.SERVFAIL
    assert virtual_now() - started < 3


@pytest.mark.virtual_time
async def test_servfail_in_time_when_no_server_responds(server, others, resolv_conf, upstream) -> None:
    upstream._deadline = 1.0
    silent = await others(lambda query, tcp: None)
    write(resolv_conf, silent.address, silent.address)
    started = virtual_now()
    assert (await ask(server, "example.org")).rcode() == dns.rcode.SERVFAIL
    assert 0.9 < virtual_now() - started < 3.5
    assert 1 <= len(silent.seen) <= 2


async def test_forged_and_malformed_replies_are_ignored(server, others, resolv_conf) -> None:
    def script(query, tcp):
        good = answering("192.0.2.2")(query, tcp)
        forged = answering("6.6.6.6")(query, tcp).to_wire()
        otherwise = dns.message.make_query("evil.org", "A", id=query.id)
        wrong = answering("6.6.6.6")(otherwise, tcp).to_wire()
        number = ((query.id + 1) & 0xFFFF).to_bytes(2)
        return [b"", b"x", query.to_wire(), number + forged[2:], wrong, good.to_wire()]

    other = await others(script)
    write(resolv_conf, other.address)
    assert texts(await ask(server, "example.org")) == ["192.0.2.2"]


def large(query, tcp):
    reply = dns.message.make_response(query)
    if not tcp:
        reply.flags |= dns.flags.TC
        return reply
    rrset = reply.find_rrset(reply.answer, query.question[0].name, 1, 1, create=True)
    for number in range(200):
        rrset.add(dns.rdata.from_text("IN", "A", f"192.0.2.{number}"), 60)
    return reply


@pytest.mark.usefixtures("no_retransmission")
async def test_truncated_reply_is_retried_over_tcp(server, others, resolv_conf) -> None:
    other = await others(large)
    write(resolv_conf, other.address)
    assert len(texts(await ask(server, "example.org", tcp=True))) == 200
    reply = await ask(server, "example.org", use_edns=-1)
    assert reply.flags & dns.flags.TC
    assert not reply.answer
    assert len(other.seen) == 4


async def test_truncated_reply_is_used_if_tcp_fails(server, others, resolv_conf) -> None:
    other = await others(lambda query, tcp: None if tcp else large(query, tcp))
    write(resolv_conf, other.address)
    reply = await ask(server, "example.org")
    assert reply.flags & dns.flags.TC
    assert reply.rcode() == dns.rcode.NOERROR


async def test_pending_queries_are_bounded(table, others, resolv_conf) -> None:
    silent = await others(lambda query, tcp: None)
    write(resolv_conf, silent.address)
    limits = DnsLimits(pending=8, pending_per_client=3)
    upstream = Forwarder(port=PORT, deadline=60, stagger=60)
    names = NetworkDnsServers(table, resolv_conf=resolv_conf, port=PORT, upstream=upstream, limits=limits)
    where = address()
    await names.serve("n", OWN_NETNS, [where])
    one, two = address(), address()
    waiting = [asyncio.create_task(ask(where, f"a{n}.org", source=one)) for n in range(3)]
    while len(silent.seen) < 3:
        await asyncio.sleep(0.01)
    assert (await ask(where, "more.org", source=one)).rcode() == dns.rcode.SERVFAIL
    waiting.append(asyncio.create_task(ask(where, "b.org", source=two)))
    while len(silent.seen) < 4:
        await asyncio.sleep(0.01)
    assert (await ask(where, "c.org", source=two)).rcode() == dns.rcode.SERVFAIL
    assert texts(await ask(where, "web", source=two)) == ["10.0.1.2"]
    assert len(silent.seen) == 4
    assert not any(task.done() for task in waiting)
    await names.stop()
    assert not +names._pending
    for task in waiting:
        task.cancel()
    await asyncio.gather(*waiting, return_exceptions=True)


async def test_network_is_limited_to_half_of_pending_queries(table, others, resolv_conf) -> None:
    """A container with many source addresses must not use up the node's limit."""
    silent, well = await others(lambda query, tcp: None), await others(answering("192.0.2.1"))
    write(resolv_conf, silent.address)
    table.answers["good.org"] = DnsAnswer(forward=True, upstream=(well.address,))
    upstream = Forwarder(port=PORT, deadline=60, stagger=60)
    limits = DnsLimits(pending=12, pending_per_client=2)
    names = NetworkDnsServers(table, resolv_conf=resolv_conf, port=PORT, upstream=upstream, limits=limits)
    greedy, modest = address(), address()
    await names.serve("greedy", OWN_NETNS, [greedy])
    await names.serve("modest", OWN_NETNS, [modest])
    waiting = [asyncio.create_task(ask(greedy, f"a{n}.org", source=address())) for n in range(12)]
    async with asyncio.timeout(10):
        while sum(task.done() for task in waiting) < 6 or len(silent.seen) < 6:
            await asyncio.sleep(0.01)
    assert len(silent.seen) == 6
    assert (await ask(greedy, "good.org")).rcode() == dns.rcode.SERVFAIL
    assert texts(await ask(modest, "good.org")) == ["192.0.2.1"]
    await names.stop()
    assert not names._pending
    for task in waiting:
        task.cancel()
    await asyncio.gather(*waiting, return_exceptions=True)


async def test_unresponsive_service_servers_do_not_starve_others(table, others, resolv_conf) -> None:
    """A service with an unresponsive `--dns` server must not use up the node's limit."""
    silent = [await others(lambda query, tcp: None) for _ in range(4)]
    well = await others(answering("192.0.2.1"))
    write(resolv_conf, well.address)
    for number, one in enumerate(silent):
        for count in range(3):
            table.answers[f"s{number}x{count}.org"] = DnsAnswer(forward=True, upstream=(one.address,))
    table.answers["named.org"] = DnsAnswer(forward=True, upstream=(well.address,))
    upstream = Forwarder(port=PORT, deadline=60, stagger=60)
    names = NetworkDnsServers(
        table, resolv_conf=resolv_conf, port=PORT, upstream=upstream, limits=DnsLimits(pending=8)
    )
    places = [address() for _ in silent]
    for number, where in enumerate(places):
        await names.serve(f"n{number}", OWN_NETNS, [where])
    waiting = []
    for number, (one, where) in enumerate(zip(silent[:3], places, strict=False)):
        waiting += [
            asyncio.create_task(ask(where, f"s{number}x{count}.org", source=address())) for count in range(2)
        ]
        while len(one.seen) < 2:
            await asyncio.sleep(0.01)
        assert (await ask(where, f"s{number}x2.org")).rcode() == dns.rcode.SERVFAIL
        assert texts(await ask(where, "example.org")) == ["192.0.2.1"]
        if number < 2:
            assert texts(await ask(where, "named.org")) == ["192.0.2.1"], "other services have theirs, too"
    assert (await ask(places[3], "s3x0.org")).rcode() == dns.rcode.SERVFAIL, "all of them have three quarters"
    assert not any(task.done() for task in waiting)
    await names.stop()
    assert not names._pending
    for task in waiting:
        task.cancel()
    await asyncio.gather(*waiting, return_exceptions=True)


async def test_stop_does_not_wait_for_upstream(table, others, resolv_conf) -> None:
    silent = await others(lambda query, tcp: None)
    write(resolv_conf, silent.address)
    names = NetworkDnsServers(
        table, resolv_conf=resolv_conf, port=PORT, upstream=Forwarder(port=PORT, deadline=60)
    )
    where = address()
    await names.serve("n", OWN_NETNS, [where])
    asking = asyncio.create_task(exchange(where, dns.message.make_query("a.org", "A").to_wire()))
    while not silent.seen:
        await asyncio.sleep(0.01)
    await asyncio.wait_for(names.stop(), 2)
    await asking


def test_resolv_conf_parsing(tmp_path) -> None:
    path = tmp_path / "resolv.conf"
    path.write_bytes(
        b"nameserver 1.1.1.1 # one\n;nameserver 2\nnameserver\n\xff\n nameserver ::1\nnameserverx 3\n"
    )
    assert ResolvConf(path).servers() == ("1.1.1.1", "::1")
    path.write_text("nameserver 9.9.9.9\n" * 100)
    assert len(ResolvConf(path).servers()) == 8
    assert ResolvConf(tmp_path).servers() == ()
