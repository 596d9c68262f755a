"""Contract tests for routes that share a backend, as a service with a domain for each customer has them."""

import asyncio
import random

import pytest

from swarmpy.features.routes.adapter.proxy import hosts, runtime
from swarmpy.features.routes.adapter.proxy.config import WORKER_SOCKET
from swarmpy.features.routes.adapter.proxy.proxy import HAProxy
from swarmpy.features.routes.adapter.proxy.sessions import MAX_OLD_WORKERS
from swarmpy.model.routes import Certificates
from tests.contracts.proxy_site import config, self_signed
from tests.contracts.route_sites import A, both, root, site, until_open

__all__ = ["site"]


def label(count, options="tls=off"):
    return ";".join([f"a.test,{options}", *(f"c{number}.test,{options}" for number in range(count))])


@both
async def test_a_host_is_served_for_as_long_as_it_has_a_route(site):
    for count, statuses in ((0, [404, 404]), (2, [200, 200]), (1, [200, 404])):
        await site.apply({label(count): "t1"})
        assert [(await site.get(f"c{number}.test")).status for number in range(2)] == statuses


@root
@pytest.mark.parametrize("options", ["", ",sticky=true,rate-limit=100/s,allow=127.0.0.1,compress=true"])
async def test_hosts_and_their_certificates_come_and_go_without_a_reload(site, tmp_path, options):
    options = f"https-redirect=false{options}"
    pems = {"a.test": self_signed("a.test")}
    await site.apply({label(0, options): "t1"}, Certificates(pems))
    workers, websocket = await site.workers(), await site.websocket()
    for count in (*range(1, MAX_OLD_WORKERS + 3), 999, 3):
        pems = {"a.test": pems["a.test"], (host := f"c{count - 1}.test"): self_signed(host)}
        await site.apply({label(count, options): "t1"}, Certificates(pems))
        (trusted := tmp_path / "trusted.pem").write_bytes(pems[host])
        reply = await site.curl(f"https://{host}", "--no-insecure", "--cacert", str(trusted))
        assert reply.seen["host"] == host
    await HAProxy(site.directory).apply(site.namespace, config({label(3, options): "t1"}))
    assert (await site.workers(), websocket.done()) == (workers, False)
    websocket.cancel()
    await asyncio.gather(websocket, return_exceptions=True)


@root
async def test_each_host_keeps_its_own_redirect_and_rate_limit(site):
    def routes(*names):
        texts = (
            f"{one}.test,tls=off,rate-limit=1/h;www.{one}.test,tls=off,redirect={one}.test" for one in names
        )
        return {";".join(texts): "t1"}

    await site.apply(routes("a"))
    workers = await site.workers()
    await site.apply(routes("a", "b"))
    for name in "ab":
        assert f"location: http://{name}.test/x" in (await site.get(f"www.{name}.test", "/x")).head
        assert [(await site.get(f"{name}.test")).status for _ in range(2)] == [200, 429]
    assert await site.workers() == workers


@root
@pytest.mark.parametrize("first", [{}, {A: "t2"}], ids=["removed", "moved"])
async def test_a_held_request_follows_its_own_route_when_the_backend_is_renamed(site, first):
    await site.apply({label(2): ""})
    held = asyncio.create_task(site.get("c1.test"))
    await until_open(site, 1)
    await site.apply({"c1.test,tls=off": "", **first})
    await until_open(site, 1)
    await site.apply({"c0.test,tls=off;c1.test,tls=off": "t1", **first})
    assert (await held).task == "t1"


@root
async def test_a_protected_path_is_closed_after_every_command_that_adds_or_removes_its_host(
    site, monkeypatch
):
    def routes(*names):
        return {
            ";".join(f"{one}.test,tls=off;{one}.test/admin,tls=off,allow=192.0.2.1" for one in names): "t1"
        }

    statuses, ask = set(), runtime.ask

    async def ask_and_visit(socket, command):
        lines = await ask(socket, command)
        if socket.name in WORKER_SOCKET and hosts.ROUTES_FILE in command:
            statuses.add((await site.get("b.test", "/admin")).status)
        return lines

    await site.apply(routes("a"))
    monkeypatch.setattr(hosts, "COMMANDS_PER_LINE", 1)
    monkeypatch.setattr(runtime, "ask", ask_and_visit)
    await site.apply(routes("a", "b"))
    await site.apply(routes("a"))
    assert statuses == {403, 404}


@root
async def test_random_changes_leave_each_host_with_its_own_options(site):
    rng = random.Random(1)
    kinds = {"": 200, ",maintenance=true": 503, ",allow=192.0.2.1": 403, ",redirect=a.test": 308, None: 404}
    first = [f"first{number}.test,tls=off{one}" for number, one in enumerate(kinds) if one is not None]
    for _ in range(8):
        chosen = {f"c{number}.test": rng.choice(list(kinds)) for number in range(5)}
        texts = (f"{host},tls=off{one}" for host, one in chosen.items() if one is not None)
        await site.apply({";".join([*first, *texts]): "t1"})
        assert [(await site.get(host)).status for host in chosen] == [kinds[one] for one in chosen.values()]
    assert runtime.parse_reloads(await runtime.ask(site.process.socket, "show proc")) == (0, False)
