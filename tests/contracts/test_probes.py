"""Contract tests for `Sockets.probe`: real servers in a network namespace, and simulated containers."""

import asyncio
import subprocess
import sys
import time
from contextlib import contextmanager
from dataclasses import replace

import pytest
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes

from swarmpy.adapters.linux import http_probe
from swarmpy.adapters.linux.h2c_probe import Http2Exchange
from swarmpy.adapters.linux.http_probe import Http1Exchange
from swarmpy.adapters.linux.sockets import ProcSockets
from swarmpy.model.route_probes import GRPC_HEALTH_PATH, LOOP, Answer, Probe
from swarmpy.sim.fakes.containers import Behaviour
from swarmpy.sim.fakes.dockerd import Dockerd
from swarmpy.sim.fakes.sockets import SimSockets
from swarmpy.sim.runtime.clock import SimClock
from swarmpy.sim.runtime.loop import SimLoop
from swarmpy.sim.runtime.trace import Trace
from tests.contracts.proxy_site import self_signed

HAPROXY = """
defaults
 mode http
 timeout client 5s
 timeout connect 5s
 timeout server 5s
frontend site
 bind :80
 bind :81 proto h2
 bind :443 ssl crt {pem}
 http-request return status 421 unless {{ hdr(host) -i shop.test }} {{ hdr(x-forwarded-proto) https }}
 http-request early-hint Link "</a.css>; rel=preload"
 http-request return status {status}
"""
ANSWERS_AT = r"""
import socket, sys, time
held = socket.create_server((sys.argv[1], 80), family=socket.AF_INET6 if ":" in sys.argv[1] else socket.AF_INET)
print(flush=True)
connection, _ = held.accept()
connection.send(b"HTTP/1.1 200 OK\r\n\r\n")
time.sleep(60)
"""
ONLY_LISTENS = "import socket, time; held = socket.create_server(('', 80)); time.sleep(60)"


def probe(port=80, protocol="http", path="/"):
    return Probe(
        "shop.test", "127.0.0.1", port, protocol, "shop.test", path, (("x-forwarded-proto", "https"),)
    )


@contextmanager
def real_server(directory, status):
    """Run a server that answers with `status`, or never with 0, and yield its PID once it listens."""
    (pem := directory / "site.pem").write_bytes(self_signed("other.test"))
    (config := directory / "haproxy.cfg").write_text(HAPROXY.format(status=status, pem=pem))
    server = (
        ["/usr/sbin/haproxy", "-db", "-f", str(config)] if status else [sys.executable, "-c", ONLY_LISTENS]
    )
    script = 'ip link set lo up && echo && exec "$@"'
    with subprocess.Popen(
        ["unshare", "--net", "sh", "-c", script, "-", *server], stdout=subprocess.PIPE
    ) as process:
        try:
            process.stdout.readline()
            ports = {process.pid: frozenset({80, 81, 443} if status else {80})}
            while asyncio.run(ProcSockets().listening_ports(ports)) != ports:
                assert process.poll() is None
                time.sleep(0.02)
            yield process.pid
        finally:
            process.kill()


@pytest.fixture(params=[pytest.param("real", marks=pytest.mark.root), "simulated"])
def ask(request, tmp_path):
    def real(status, sent, seconds=60):
        with real_server(tmp_path, status) as pid:
            return asyncio.run(asyncio.wait_for(ProcSockets().probe(pid, sent), seconds))

    def simulated(status, sent, seconds=60):
        loop = SimLoop()
        daemon = Dockerd(loop, "w1", "seed", SimClock(loop.time), Trace(loop.time))
        daemon.images.add("site:1")
        ports = {80: 0.0, 81: 0.0}
        daemon.behaviours["site:1"] = Behaviour(listen_delay=None, port_delays=ports, statuses=((0, status),))
        daemon.start(key := daemon.create("site", {"Image": "site:1"}))
        return loop.run(asyncio.wait_for(SimSockets(daemon).probe(daemon.find(key).pid, sent), seconds))

    return real if request.param == "real" else simulated


@pytest.mark.parametrize("status", [200, 500, 503])
@pytest.mark.parametrize(("port", "protocol"), [(80, "http"), (81, "h2c")])
def test_the_final_status_is_returned(ask, status, port, protocol):
    assert ask(status, probe(port, protocol)) == Answer(status)


def test_a_closed_port_is_no_answer(ask):
    assert ask(200, probe(82)) == Answer(error="connection refused")


@pytest.mark.parametrize("protocol", ["http", "h2c"])
def test_a_server_that_only_listens_is_waited_for(ask, protocol):
    with pytest.raises(TimeoutError):
        ask(0, probe(80, protocol), 0.3)


def test_a_reply_in_the_other_protocol_is_named():
    assert "not HTTP/2" in Http2Exchange(probe()).receive(b"HTTP/1.1 400 Bad Request\r\n\r\n").error
    assert "not HTTP/1.1" in Http1Exchange(probe()).receive(b"\0\0\0\4\0\0\0\0\0" * 2).error


@pytest.mark.root
def test_tls_is_spoken_if_the_route_says_so_and_a_mismatch_is_named(tmp_path):
    with real_server(tmp_path, 200) as pid:

        def ask(port, protocol):
            return asyncio.run(ProcSockets().probe(pid, probe(port, protocol)))

        assert ask(443, "https") == Answer(200)
        assert "add protocol=https" in ask(443, "http").error
        assert "add protocol=https" in ask(443, "h2c").error
        assert "remove protocol=https" in ask(80, "https").error


def grpc_answer(path, reply):
    client, server = Http2Exchange(probe(81, "h2c", path)), H2Connection(H2Configuration(client_side=False))
    server.initiate_connection()
    server.receive_data(client.data_to_send())
    reply(server)
    return client.receive(server.data_to_send())


@pytest.mark.parametrize(
    ("message", "status"), [(b"\0\0\0\0\2\x08\1", 200), (b"\0\0\0\0\2\x08\2", 503), (b"", 503)]
)
def test_the_grpc_health_check_passes_only_if_it_says_serving(message, status):
    def reply(server):
        server.send_headers(1, [(":status", "200"), ("content-type", "application/grpc")])
        server.send_data(1, message)
        server.send_headers(1, [("grpc-status", "0" if message else "12")], end_stream=True)

    assert grpc_answer(GRPC_HEALTH_PATH, reply) == Answer(status)


@pytest.mark.parametrize(
    ("code", "status"), [(ErrorCodes.INTERNAL_ERROR, 400), (ErrorCodes.REFUSED_STREAM, 0)]
)
def test_a_grpc_server_that_rejects_a_get_has_answered(code, status):
    assert grpc_answer("/", lambda server: server.reset_stream(1, code)).status == status


async def test_a_process_that_has_gone_is_reported_as_an_exit():
    with subprocess.Popen(["true"]) as process:
        pass
    assert await http_probe.ask(process.pid, probe()) == Answer(error="the container has exited")


@pytest.mark.root
@pytest.mark.parametrize(
    ("address", "can_redirect", "reached"),
    [("10.0.1.5", True, True), ("10.0.1.5", False, False), ("fd00::5", True, False)],
)
async def test_a_listener_on_another_address_is_asked_only_if_proxies_reach_it(
    address, can_redirect, reached
):
    script = f'ip link set lo up && ip address add {address} dev lo nodad && exec "$@"'
    command = ["unshare", "--net", "sh", "-c", script, "-", sys.executable, "-c", ANSWERS_AT, address]
    process = await asyncio.create_subprocess_exec(*command, stdout=subprocess.PIPE)
    try:
        await process.stdout.readline()
        sockets = ProcSockets(lambda: can_redirect)
        passive = await sockets.probe(process.pid, replace(probe(), passive=True))
        active = await sockets.probe(process.pid, probe())
    finally:
        process.kill()
        await process.wait()
    assert (passive.status, active.status) == (0, 200 if reached else 0)
    assert passive.unreachable_listener == active.unreachable_listener == ("" if reached else address)


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ("Location: https://shop.test/", LOOP),
        ("location:https://shop.test:443/", LOOP),
        ("Location: /", LOOP),
        ("Location: https://shop.test/login", 308),
        ("Location: https://www.shop.test/", 308),
        ("Location: https://shop.test/\r\nSet-Cookie: seen=1", 308),
        ("Server: none", 308),
    ],
)
def test_a_redirect_to_the_visitors_own_url_is_a_loop(headers, status):
    exchange = Http1Exchange(probe())
    reply = f"HTTP/1.1 308 Permanent Redirect\r\n{headers}\r\n\r\n".encode()
    *earlier, last = [exchange.receive(bytes([byte])) for byte in reply]
    assert (set(earlier), last) == ({None}, Answer(status))
