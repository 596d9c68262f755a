"""A change of a few routes reads and writes only what belongs to them, with the result of a whole pass."""

import random

from swarmpy.features.routes.adapter.proxy import runtime
from swarmpy.features.routes.adapter.proxy.config import MAIN_FILE, SHARES_FILE, WORKER_SOCKET
from swarmpy.features.routes.adapter.proxy.proxy import HAProxy
from tests.contracts.proxy_site import TASKS, config
from tests.contracts.route_sites import A, both, root, site

__all__ = ["site"]

HOSTS = [f"site{number}.test,tls=off" for number in range(20)]


async def worker_state(site):
    socket = site.directory / WORKER_SOCKET
    servers = await runtime.ask(socket, "show servers state")
    shares = await runtime.ask(socket, f"show map {site.directory / SHARES_FILE}")
    return runtime.parse_servers(servers), runtime.parse_weights(servers), runtime.parse_shares(shares)


def files(site):
    return {path.name: path.read_bytes() for path in site.directory.iterdir() if path.is_file()}


@root
async def test_a_restarted_daemon_finds_nothing_to_correct(site):
    rng = random.Random(1)

    def tasks(host):
        chosen = rng.sample(sorted(TASKS), rng.randrange(4))
        canary = f"| {rng.choice((10, 50))}% {' '.join(chosen[:1])}" if host in HOSTS[:4] else ""
        return " ".join(chosen[bool(canary) :]) + canary

    routes = {host: tasks(host) for host in HOSTS}
    await site.apply(routes)
    workers = await site.workers()
    for count in (1, 1, 3, 20, 2, 5, 1, 8):
        for _ in range(3):
            routes |= {host: tasks(host) for host in rng.sample(HOSTS, count)}
            await site.apply(routes)
        before = await worker_state(site), files(site)
        await HAProxy(site.directory).apply(site.namespace, config(routes))
        assert (await worker_state(site), files(site)) == before
    assert await site.workers() == workers, "none of this took a reload"


@root
async def test_one_new_server_lists_one_pool_and_writes_one_file(site, monkeypatch):
    routes, commands, ask = dict.fromkeys(HOSTS, "t1") | {A: "t2"}, [], runtime.ask
    await site.apply(routes)
    await site.apply(routes)  # the new worker is known from here on
    written = {path: path.stat().st_ino for path in site.directory.iterdir()}
    monkeypatch.setattr(runtime, "ask", lambda socket, text: commands.append(text) or ask(socket, text))
    await site.apply(routes | {A: "t2 t3"})
    assert [path.name for path, inode in written.items() if path.stat().st_ino != inode] == [MAIN_FILE]
    assert sorted(await site.answers(2)) == ["t2", "t3"]
    await site.proxy.task_counters({"t3"})
    pool = config({A: ""}).backends[0].name
    listings = [one for one in commands if "show servers" in one or "show stat" in one]
    assert len(listings) == 3
    assert all(one.count("show") == 1 and pool in one for one in listings)


@both
async def test_reading_some_tasks_loses_no_request_of_the_others(site):
    await site.apply({A: "t1", "b.test,tls=off": "t2"})
    for count in (1, 2, 3):
        await site.get("a.test")
        await site.get("b.test")
        counted = await site.proxy.task_counters({"t1", "unknown"})
        assert {key: one.total.requests for key, one in counted.items()} == {"t1": count}
        if count != 2:
            counted = await site.proxy.task_counters()
            assert [counted[key].total.requests for key in ("t1", "t2")] == [count, count]
