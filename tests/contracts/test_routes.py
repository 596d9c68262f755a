"""Contract tests for ports.routes.Proxy, and tests of what HAProxy does with a route's options."""

import asyncio
import os
import random
import signal
from collections import Counter
from contextlib import aclosing
from pathlib import Path

import pytest
import yarl

from swarmpy.adapters.linux import priority
from swarmpy.features.routes.adapter.proxy import runtime
from swarmpy.features.routes.adapter.proxy.proxy import HAProxy
from swarmpy.features.routes.port.proxy import ProxyError
from swarmpy.model.labels.routes import HEALTH_PATH
from swarmpy.model.routes import Certificates
from tests.contracts.proxy_site import DEAD, self_signed
from tests.contracts.route_sites import AT_ONCE, PASSWORD, A, both, outcomes, root, site

__all__ = ["site"]

# ---------------------------------------------------------------- the contract


@both
async def test_the_longest_prefix_of_the_exact_host_wins(site):
    await site.apply(
        {"*.a.test,tls=off;a.test,tls=off": "t1", "a.test/api,tls=off;x.a.test/api,tls=off": "t2",
         "a.test/api/v2,tls=off": "t3", "b.test,tls=off,hold-timeout=0": ""}
    )  # fmt: skip
    expected = {
        "a.test/": "t1", "a.test/api": "t2", "a.test/api/": "t2", "a.test/apis": "t1", "a.test/api/v2/x": "t3",
        "y.a.test/api": "t1", "x.a.test/api": "t2", "x.a.test/": 404, "z.y.a.test/": 404, "c.test/": 404,
        "b.test/": 503,
    }  # fmt: skip
    for address, outcome in expected.items():
        host, _, path = address.partition("/")
        reply = await site.get(host, f"/{path}")
        assert (reply.task or reply.status) == outcome, address


@root
async def test_match_decides_which_spellings_a_path_takes(site):
    own = (
        *("a.test/admin,match=prefix,strip-path=true", "a.test/Shop,match=any-case,strip-path=true"),
        *("a.test/hook,match=below", "a.test/shop/in,match=below,match=any-case"),
        *("*.a.test/x,match=any-case,match=prefix", "b.test,match=prefix,match=below"),
    )
    groups = {"t1": ("a.test",), "t2": own, "t3": ("a.test/admin-api", "a.test/SHOP/own")}
    await site.apply({";".join(f"{one},tls=off" for one in texts): task for task, texts in groups.items()})
    expected = {
        "a.test/admin": "t2", "a.test/admin.php": "t2", "a.test/%61dministrator/x": "t2", "a.test/Admin": "t1",
        "a.test/admin-api/x": "t3", "a.test/admi": "t1", "a.test/shop": "t2", "a.test/sHOP/x": "t2",
        "a.test//%53HOP;a/x": "t2", "a.test/shops": "t1", "a.test/SHOP/own": "t3", "a.test/SHOP/IN": "t2",
        "a.test/hook": "t1", "a.test/hook;a": "t1", "a.test/hook/": "t2", "a.test/hook/x": "t2",
        "y.a.test/Xy": "t2", "y.a.test/y": 404, "b.test/": "t2", "b.tests/": 404,
    }  # fmt: skip
    for address, outcome in expected.items():
        host, _, path = address.partition("/")
        reply = await site.get(host, f"/{path}")
        assert (reply.task or reply.status) == outcome, address
    for path, seen in {"/admin/x": "/x", "/admin.env": "/admin.env", "/SHOP/x": "/x"}.items():
        assert (await site.get("a.test", path)).seen["path"] == seen


@both
@pytest.mark.parametrize("others", [{}, {"b.test": "t3"}], ids=["servers", "reload"])
async def test_a_removed_task_gets_no_new_request_and_is_busy_until_its_last_ends(site, others):
    await site.apply({A: "t1"})
    slow = asyncio.create_task(site.get("a.test", "/slow"))
    await site.entered.wait()
    assert not await site.proxy.busy_tasks()
    await site.apply({A: "t2", **others})
    assert await site.proxy.busy_tasks() == {"t1"}
    assert {(await site.get("a.test")).task for _ in range(3)} == {"t2"}
    site.release.set()
    assert (await slow).task == "t1"
    assert not await site.proxy.busy_tasks()
    await site.apply({A: "t1", **others})
    assert (await site.get("a.test")).task == "t1"


@both
async def test_counters_and_the_access_log_survive_a_reload(site):
    await site.apply({A: "t1"})
    await site.get("a.test", "/one")
    await site.apply({AT_ONCE: "", "b.test": "t2"})
    await site.get("a.test", "/two")
    counts = (await site.proxy.counters())["web"].stable
    assert (counts.responses, sum(counts.latency)) == ((0, 1, 0, 0, 1), 1)
    logged = [
        (e.host, e.path, e.status, e.service, e.task_id) async for e in site.proxy.access_log(follow=False)
    ]
    assert logged == [("a.test", "/one", 200, "web", "t1"), ("a.test", "/two", 503, "web", "")]
    async with aclosing(site.proxy.access_log(follow=True)) as entries:
        assert [(await anext(entries)).path for _ in range(2)] == ["/one", "/two"]
        await site.get("c.test", "/three")
        assert (await anext(entries)).status == 404
        await site.apply({A: "t1"})
        await site.get("a.test", "/four")
        assert (await anext(entries)).path == "/four"


@both
async def test_a_task_is_counted_while_it_is_a_server_and_the_proxys_own_errors_are_nobodys(site):
    await site.apply({A: "t1 t2"})
    await site.answers(4)
    await site.apply({A: "t1 t2", "b.test": ""})
    await site.answers(2)
    assert [await outcomes(site, task) for task in ("t1", "t2")] == [(3, 0, 0)] * 2
    await site.apply({AT_ONCE: "", "b.test": ""})
    assert await site.answers(1) == [503]
    assert [await outcomes(site, task) for task in ("t1", "t2")] == [(3, 0, 0)] * 2
    await site.apply({A: "t1", "b.test": ""})
    await site.answers(1)
    assert await outcomes(site, "t1") == (4, 0, 0)


@both
async def test_stop_leaves_nothing(site):
    await site.proxy.stop()
    await site.apply({A: "t1"})
    assert site.proxy.is_running()
    await site.proxy.stop()
    assert (site.proxy.is_running(), (await site.get("a.test")).status) == (False, 0)
    assert (await site.proxy.counters(), await site.proxy.busy_tasks()) == ({}, set())


# ---------------------------------------------------------------- canaries


@both
async def test_a_canary_gets_exactly_its_share_and_is_counted_apart(site):
    for percent in (0, 1, 7, 50, 100):
        await site.apply({A: f"t1 t2 | {percent}% t3"})
        assert (await site.answers(100)).count("t3") == percent
    versions = (await site.proxy.counters())["web"]
    assert (versions.stable.requests, versions.canary.requests, sum(versions.canary.latency)) == (
        342,
        158,
        158,
    )


@both
async def test_a_version_without_a_task_is_skipped_but_at_0_percent_only_previews_reach_the_canary(site):
    expected = {
        "t1 | 50%": ("t1", "t1"), "t1 | 100%": ("t1", "t1"), "| 5% t3": ("t3", "t3"), "t1 | 0% t3": ("t1", "t3"),
        "| 0% t3": (503, "t3"), "t1": ("t1", "t1"),
    }  # fmt: skip
    for tasks, (ordinary, preview) in expected.items():
        await site.apply({AT_ONCE: tasks})
        assert await site.answers(4) + await site.answers(1, preview=True) == [*[ordinary] * 4, preview], (
            tasks
        )


@both
async def test_an_aborted_canary_is_busy_until_its_last_request_ends(site):
    await site.apply({A: "t1 | 100% t3"})
    slow = asyncio.create_task(site.get("a.test", "/slow"))
    await site.entered.wait()
    await site.apply({A: "t1"})
    assert (await site.proxy.busy_tasks(), await site.answers(1)) == ({"t3"}, ["t1"])
    site.release.set()
    assert ((await slow).task, await site.proxy.busy_tasks()) == ("t3", set())


@root
async def test_a_change_of_tasks_reads_no_unchanged_map_and_searches_no_processes(site, monkeypatch):
    """Every node pays for this whenever a routed task starts or stops."""
    await site.apply({A: "t1"})
    commands, ask = [], runtime.ask
    monkeypatch.setattr(runtime, "ask", lambda socket, line: commands.append(line) or ask(socket, line))
    monkeypatch.setattr(priority, "protect_running", lambda *_: commands.append("search"))
    await site.apply({A: "t2"})
    assert [line for line in commands if "show map" in line] == []
    assert "search" not in commands
    assert await site.answers(1) == ["t2"]


@root
async def test_steps_need_no_reload_and_fail_no_request(site):
    await site.apply({A: "t1 | 0%"})
    workers, load = await site.workers(), asyncio.gather(*(site.answers(150) for _ in range(3)))
    while not load.done():
        for tasks in ("t1 | 90% t3", "t1 | 90%", "t2 | 100% t3", "| 5% t3", "t1 | 0% t3"):
            await site.apply({A: tasks})
    assert {task for answers in await load for task in answers} <= {"t1", "t2", "t3"}
    site.proxy = HAProxy(site.directory)
    await site.apply({A: "t1 | 100% t3"})
    assert (await site.answers(1), await site.workers()) == (["t3"], workers)


@root
async def test_a_regular_pattern_of_requests_is_spread_over_both_versions(site):
    await site.apply({A: "t1 | 50% t3"})
    answers = await site.answers(100)
    for period in (2, 4, 5):
        assert all(0.4 < answers[step::period].count("t3") * period / 100 < 0.6 for step in range(period))


@root
async def test_the_preview_header_overrides_the_cookie_and_a_canary_has_the_routes_options(site):
    await site.apply({A: "t1 | 0% t3", f"b.test,tls=off,basic-auth={PASSWORD}": "t1 | 100% t3"})
    cookie, never = ("-b", "swarmpy-canary=always"), ("-H", "Swarmpy-Canary: never")
    reply = await site.curl("http://a.test", *cookie)
    assert (reply.task, "cache-control: no-store" in reply.head) == ("t3", True)
    assert (await site.curl("http://a.test", *cookie, *never)).task == "t1"
    assert (await site.curl("http://b.test", *cookie)).status == 401
    assert (await site.curl("http://b.test", "-u", "ann:secret", *never)).task == "t1"


@root
async def test_a_sticky_client_stays_on_its_version(site, tmp_path):
    sticky = f"{A},sticky=true"

    async def visits(client):
        jar = str(tmp_path / client)
        return Counter([(await site.curl("http://a.test", "-b", jar, "-c", jar)).task for _ in range(3)])

    await site.apply({sticky: "t1"})
    assert await visits("early") == {"t1": 3}
    await site.apply({sticky: "t1 | 100% t2"})
    assert (await visits("early"), await visits("late")) == ({"t1": 3}, {"t2": 3})
    await site.apply({sticky: "t1 | 1% t3"})
    assert await visits("late") == {"t3": 3}, "also when its task is replaced"
    await site.apply({sticky: "t1 t3"})
    assert await visits("late") == {"t3": 3}, "and during the promotion"
    await site.apply({sticky: "t1 | 100% t2"}, version=2)
    assert await visits("late") == {"t1": 3}, "the next canary is another version"


# ---------------------------------------------------------------- the process


@root
async def test_connections_to_a_task_are_reused_however_it_was_added(site):
    for task in ("t1", "t2", "t1"):  # in the file, and then through the runtime API
        await site.apply({A: task})
        async with site.client() as client:
            seen = [await (await client.get("/")).json() for _ in range(5)]
        assert {one["task"] for one in seen} == {task}
        assert len({one["peer-port"] for one in seen}) <= 2, "one may be purged if this process stalls"
        assert not await site.proxy.busy_tasks()


@root
async def test_the_master_ends_its_reply_for_a_running_worker_and_for_one_that_has_exited(site):
    await site.apply({A: "t1"})
    [worker] = await site.workers()
    batch = ["show version"] * runtime.COMMANDS_PER_LINE
    for _ in range(200):  # HAProxy 3 hung only if it read the command and the EOF together
        [reply] = await runtime.ask_worker(site.process.socket, os.getpid(), ["show sess"])
        assert "Can't find the target PID" in reply
        assert len(await runtime.ask_worker(site.process.socket, worker, batch)) == len(batch)


@root
async def test_a_refused_configuration_is_explained_and_the_last_one_keeps_serving(site, monkeypatch):
    await site.apply({A: "t1"})
    workers = await site.workers()
    with monkeypatch.context() as patch:
        patch.setattr("swarmpy.features.routes.adapter.proxy.config._NO_RETRY", " nonsense")
        for _ in range(2):
            with pytest.raises(ProxyError, match="unknown keyword 'nonsense'"):
                await site.apply({A: "t1", "b.test": "t2"})
            assert ((await site.get("a.test")).status, await site.workers()) == (200, workers)
    await site.apply({A: "t1", "c.test,tls=off": "t2"})
    assert (await site.get("c.test")).status == 200


@root
async def test_it_is_unprivileged_adopted_with_its_certificates_and_restarted(site):
    await site.apply({"a.test": "t1"}, Certificates({"a.test": self_signed("a.test")}))
    master, workers = site.process.pid(), await site.workers()
    for pid in (master, *workers):
        status = await asyncio.to_thread(Path(f"/proc/{pid}/status").read_text)
        assert "CapEff:\t0000000000000000" in status
        assert "Uid:\t0\t" not in status
    site.proxy = HAProxy(site.directory)
    await site.apply({"a.test": "t2"})
    assert (site.process.pid(), await site.workers()) == (master, workers)
    assert (await site.curl("https://a.test")).task == "t2"
    os.kill(master, signal.SIGKILL)
    while site.proxy.is_running():
        await asyncio.sleep(0.01)
    await site.apply({"a.test": "t2"})
    assert {(await site.curl("https://a.test")).task for _ in range(4)} == {"t2"}


@root
async def test_counters_only_grow_across_reloads_and_restarts_of_the_daemon_or_the_proxy(site):
    async def served(routes):
        await site.apply(routes)
        await site.get("a.test")
        counts = (await site.proxy.counters())["web"].stable
        return counts.requests, sum(counts.latency)

    assert await served({A: "t1", "b.test,tls=off": "t1"}) == (1, 1)
    await site.get("b.test")
    assert await served({A: "t1"}) == (3, 3), "a removed route's requests remain its service's"
    site.proxy = HAProxy(site.directory)
    assert await served({A: "t1"}) == (4, 4)
    site.process.kill()
    site.proxy = HAProxy(site.directory)
    assert await served({A: "t1"}) == (5, 5)


@root
@pytest.mark.parametrize("protocol", ["--http1.1", "--http2"])
async def test_a_request_whose_client_gives_up_is_unanswered(site, protocol):
    await site.apply({"a.test": "t1"}, Certificates({"a.test": self_signed("a.test")}))
    assert (await site.curl("https://a.test/error", protocol)).status == 500
    site.entered.clear()
    client = await site.start_curl("https://a.test/slow", protocol)
    await site.entered.wait()
    assert await outcomes(site, "t1") == (1, 1, 0)
    client.kill()
    await client.communicate()
    while await outcomes(site, "t1") != (2, 1, 1):
        await asyncio.sleep(0.05)


@root
@pytest.mark.parametrize("protocol", ["--http1.1", "--http2"])
@pytest.mark.parametrize("tasks", ["t1", "t2"], ids=["in service", "ejected"])
async def test_a_visitor_who_waited_in_vain_is_among_the_history_s_errors(site, protocol, tasks):
    certificates = Certificates({"a.test": self_signed("a.test")})
    await site.apply({"a.test": "t1"}, certificates)
    client = await site.start_curl("https://a.test/slow", protocol)
    while not (await site.proxy.task_counters())["t1"].waiting:
        await asyncio.sleep(0.1)
    await site.apply({"a.test": tasks}, certificates)
    client.kill()
    await client.communicate()
    while not (await site.proxy.counters())["web"].stable.requests:
        await asyncio.sleep(0.05)
    assert (await site.proxy.counters())["web"].as_experienced().responses == (0, 0, 0, 0, 1)


@root
async def test_long_polls_streams_websockets_and_slow_uploads_are_not_unanswered(site):
    async def body():
        yield b"first"
        await site.release.wait()

    await site.apply({A: "t1"})
    async with site.client() as client:
        for _ in range(2):  # HAProxy counts these as aborted by the client, like requests that hang
            (await client.get("/events")).close()
        async with client.ws_connect("/ws"), client.get("/events"):
            pending = asyncio.gather(client.get("/slow"), client.post("/", data=body()))
            while (await site.proxy.task_counters())["t1"].waiting != 2:
                await asyncio.sleep(0.1)
            assert await outcomes(site, "t1") == (4, 0, 0)
            site.release.set()
            assert [reply.status for reply in await pending] == [200, 200]
    assert await outcomes(site, "t1") == (6, 0, 0)


@root
async def test_a_slow_response_is_counted_in_a_later_bucket(site):
    await site.apply({A: "t1"})
    slow = asyncio.create_task(site.get("a.test", "/slow"))
    await site.entered.wait()
    await asyncio.sleep(0.12)
    site.release.set()
    await slow
    assert (await site.proxy.counters())["web"].stable.percentile(0.01) > 100


@root
async def test_a_missing_program_is_named(site, monkeypatch):
    monkeypatch.setattr("swarmpy.model.haproxy.SEARCH_PATH", str(site.directory))
    with pytest.raises(ProxyError, match=r"install HAProxy 2\.6"):
        await site.apply({A: "t1"})


@root
@pytest.mark.slow
async def test_changes_fail_no_request_and_cut_no_websocket(site):
    await site.apply({A: "t1", "ws.test,tls=off": "t3"})
    statuses, done = [], False

    async def load(client):
        while not done:
            async with client.post("/", data=b"x") as response:  # a POST is never retried
                await response.read()
                statuses.append(response.status)

    async with site.client() as client, client.ws_connect("/ws", headers={"Host": "ws.test"}) as websocket:
        clients = [asyncio.create_task(load(client)) for _ in range(4)]
        for step in range(12):
            certificates = Certificates({"b.test": self_signed("b.test")}) if step % 3 == 0 else None
            await site.apply({A: f"t{step % 2 + 1}", "ws.test,tls=off": "t3", "b.test": ""}, certificates)
            await websocket.send_str("ping")
            assert await websocket.receive_str() == "ping"
        done = True
        await asyncio.gather(*clients)
    assert set(statuses) == {200}


@root
async def test_an_idle_connection_from_before_a_reload_reaches_the_new_tasks(site):
    await site.apply({A: "t1"})
    async with site.client() as client:
        assert (await (await client.post("/")).json())["task"] == "t1"
        await site.apply({A: "t1", "b.test": ""})
        await site.apply({A: "t2", "b.test": ""})
        assert len(await site.workers()) == 2
        seen = await (await client.post("/", data=b"body")).json()
        assert [seen[key] for key in ("task", "size", "x-forwarded-for")] == ["t2", 4, "127.0.0.1"]


@root
async def test_an_idle_tls_connection_from_before_a_reload_is_still_known_as_secure(site):
    await site.apply({"a.test": "t1"}, Certificates({"a.test": self_signed("a.test")}))
    async with site.client("https") as client:
        options = {"ssl": False, "server_hostname": "a.test", "allow_redirects": False}
        await (await client.get("/", **options)).read()
        await site.apply({"a.test": "t2", "b.test": ""})
        response = await client.get("/", **options)
        assert response.headers["Connection"] == "close", "it is the old worker's connection"
        seen = await response.json()
        assert (seen["task"], seen["x-forwarded-proto"]) == ("t2", "https")


@root
async def test_a_connection_that_cannot_be_opened_is_retried_on_another_task(site):
    await site.apply({A: f"{DEAD} t1"})
    assert {(await site.curl("http://a.test", "-d", "x")).task for _ in range(4)} == {"t1"}


# ---------------------------------------------------------------- TLS


@root
async def test_a_host_without_a_usable_certificate_gets_an_untrusted_one(site):
    async def is_placeholder(host):
        return "swarmpy placeholder" in (await site.curl(f"https://{host}", "-I", "-w", "%{certs}")).body

    routes = {"a.test;*.c.test": "t1", "b.test;plain.c.test,tls=off": "t2"}
    await site.apply(routes)
    assert await is_placeholder("a.test")
    pems = {"a.test": self_signed("a.test"), "*.c.test": self_signed("*.c.test"), "b.test": b"junk"}
    assert list(await site.apply(routes, Certificates(pems))) == ["b.test"]
    assert (await site.curl("https://a.test", to="[::1]")).head.startswith("HTTP/2 200")
    assert (await site.curl("https://x.c.test", "--http1.1")).seen["x-forwarded-proto"] == "https"
    assert [await is_placeholder(host) for host in ("a.test", "b.test", "127.0.0.1")] == [False, True, True]
    assert (await site.curl("https://plain.c.test")).status == 421
    assert list(await site.apply(routes, Certificates({"a.test": b"junk"}))) == ["a.test"]
    assert not await is_placeholder("a.test"), "it keeps the previous certificate"
    assert len(list(site.directory.glob("*.pem"))) == 1


@root
async def test_acme_challenges_are_answered_despite_any_option(site):
    routes = {f"a.test/x,allow=192.0.2.1,basic-auth={PASSWORD};b.test,tls=off": "t1"}
    await site.apply(routes, Certificates(acme_thumbprint="thumb-_"))
    assert (await site.get("a.test", "/.well-known/acme-challenge/to-ken")).body == "to-ken.thumb-_"
    assert (await site.get("b.test", "/.well-known/acme-challenge/to-ken")).task == "t1"


@root
async def test_a_cdn_can_forward_a_challenge_by_https_before_there_is_a_certificate(site):
    async def issuer(host):
        reply = await site.curl(f"https://{host}/.well-known/acme-challenge/token", "-w", "%{certs}")
        assert reply.body.startswith("token.thumb"), reply
        return reply.body.partition("Issuer:")[2].splitlines()[0].partition("=")[2].strip()

    routes, pems = {"a.test;x.c.test;*.c.test": "t1"}, {"*.c.test": self_signed("*.c.test")}
    await site.apply(routes, Certificates(pems, "thumb"))
    assert (await issuer("a.test"), await issuer("x.c.test")) == ("swarmpy placeholder", "*.c.test")
    await site.apply(routes, Certificates({**pems, "a.test": self_signed("a.test")}, "thumb"))
    assert await issuer("a.test") == "a.test"


# ---------------------------------------------------------------- options


@root
async def test_redirects(site):
    routes = {
        "a.test;b.test,https-redirect=false;www.a.test,redirect=a.test;c.test,tls=off,redirect=b.test": "t1"
    }
    await site.apply(routes, http_port=81, https_port=444)
    for host, location in {
        "A.test.": "https://a.test:444",
        "www.a.test": "https://a.test:444",
        "c.test": "http://b.test:81",
    }.items():
        reply = await site.get(f"{host}:81", "/p?q=1")
        assert (reply.status, f"location: {location}/p?q=1\r\n" in reply.head + "\r\n") == (308, True), reply
    assert (await site.get("b.test:81")).task == "t1"


@root
async def test_only_trusted_proxies_name_the_client(site):
    await site.apply({A: "t1", "b.test,allow=192.0.2.7": "t2"}, trusted_proxies=("::1/128",))
    claims = (
        "-H",
        "X-Forwarded-For: 198.51.100.1, 192.0.2.7",
        "-H",
        "X-Forwarded-Proto: https",
        "-H",
        "Forwarded: for=x",
    )
    seen = (await site.curl("http://a.test", *claims)).seen
    assert (seen["x-forwarded-for"], seen["x-forwarded-proto"], "forwarded" in seen) == (
        "127.0.0.1",
        "http",
        False,
    )
    assert (await site.curl("http://a.test", to="[::1]")).seen["x-forwarded-for"] == "::1"
    assert (await site.curl("http://b.test", *claims)).status == 403
    seen = (await site.curl("http://b.test", *claims, to="[::1]")).seen
    assert (seen["x-forwarded-for"], seen["x-forwarded-proto"]) == ("192.0.2.7", "https")


@root
async def test_the_proxy_protocol_is_expected_from_its_networks_only(site):
    await site.apply({A: "t1"}, proxy_protocol=("127.0.0.1/32",))
    (connection := site.socket()).connect(("127.0.0.1", 80))
    reader, writer = await asyncio.open_connection(sock=connection)
    writer.write(b"PROXY TCP4 192.0.2.9 192.0.2.1 1000 80\r\nGET / HTTP/1.0\r\nHost: a.test\r\n\r\n")
    assert b'"x-forwarded-for": "192.0.2.9"' in await reader.read()
    writer.close()
    assert (await site.curl("http://a.test", to="[::1]")).task == "t1"


@root
async def test_no_spelling_of_a_path_or_host_avoids_its_password(site):
    await site.apply({f"{A};a.test/open,tls=off;a.test/admin,tls=off,basic-auth={PASSWORD}": "t1"})
    for path in (
        "/admin",
        "//admin/",
        "/%61dmin",
        "/admin;x/y",
        "/admin%2fx",
        "/x/../admin",
        "/x/%2e%2e/admin",
        "/./admin",
    ):
        assert (await site.get("a.test", path)).status in (400, 401), path
    assert (await site.curl("http://a.test/admin", "-H", "Host: a.test/open")).status == 400
    assert [
        (await site.curl("http://a.test/admin", "-u", user)).status for user in ("ann:no", "ann:secret")
    ] == [401, 200]


@root
async def test_the_rules_for_plain_paths_choose_as_the_general_ones_do(site, monkeypatch):
    pieces = ["/", "/", "/", "/admin", "/open", "admin", "x", ".", "..", ";", "%2f", "%2e", "%61", "%zz", "+"]
    chance = random.Random(1)
    paths = ["/" + "".join(chance.choices(pieces, k=chance.randrange(5))) for _ in range(300)]
    hosts = ["a.test", "A.test.:80", "b.a.test", "c.test", "a.test/open"]
    requests = [(chance.choice(hosts), path) for path in (*paths, HEALTH_PATH)]

    async def outcomes():
        await site.apply({f"{A};*.a.test/x,tls=off": "t1", "a.test/admin,tls=off": "t2"})
        found = []
        async with site.client() as client:
            for host, path in requests:
                async with client.get(
                    yarl.URL("http://127.0.0.1" + path, encoded=True), headers={"Host": host}
                ) as reply:
                    is_task = reply.content_type == "application/json"
                    found.append((await reply.json())["task"] if is_task else reply.status)
        return found

    with_shortcut = await outcomes()
    await site.proxy.stop()
    monkeypatch.setattr("swarmpy.features.routes.adapter.proxy.config._dispatch_plain", lambda _directory: [])
    assert await outcomes() == with_shortcut
    assert {"t1", "t2", 400, 404} <= set(with_shortcut)


@root
async def test_strip_path_and_maintenance(site):
    await site.apply({"a.test/v1.0,tls=off,strip-path=true;b.test,tls=off,maintenance=true": "t1"})
    for path, stripped in {
        "/v1.0": "/",
        "/v1.0/": "/",
        "/v1.0?a=b": "/?a=b",
        "/v1.0/x%20y/?a": "/x%20y/?a",
    }.items():
        seen = (await site.get("a.test", path)).seen
        assert (seen["path"], seen["x-forwarded-prefix"]) == (stripped, "/v1.0")
    reply = await site.get("b.test")
    assert (reply.status, "maintenance" in reply.body) == (503, True)


@root
async def test_a_sticky_client_keeps_its_task_until_that_is_removed(site):
    sticky = f"{A},sticky=true"
    await site.apply({sticky: "t1"})
    await site.apply({sticky: "t2"})
    cookie = (await site.get("a.test")).head.partition("set-cookie: ")[2].partition(";")[0]
    for routes in ({sticky: "t1 t2 t3"}, {sticky: "t1 t2 t3", "b.test": ""}):
        await site.apply(routes)
        assert {(await site.curl("http://a.test", "-b", cookie)).task for _ in range(3)} == {"t2"}
    await site.apply({sticky: "t3"})
    assert (await site.curl("http://a.test", "-b", cookie)).task == "t3"


@root
@pytest.mark.slow
async def test_events_are_not_buffered_and_only_idle_time_is_limited(site):
    async def upload():
        for _ in range(8):
            await asyncio.sleep(0.5)
            yield b"x" * 100_000

    await site.apply({A: "t1", "b.test,tls=off,idle-timeout=3s": "t1"})
    async with site.client() as client, client.get("/events") as events:
        assert await events.content.readline() == b"data: first\n"
        slow = asyncio.create_task(site.get("b.test", "/slow"))
        response = await client.post("/", data=upload(), headers={"Host": "b.test"})
        assert ((await response.json())["size"], (await slow).status) == (800_000, 504)


@root
async def test_h2c_routes_speak_http2_to_their_tasks(site):
    (task := site.directory.parent / "task.cfg").write_text(
        "frontend task\n mode http\n maxconn 9\n timeout client 9s\n bind 127.0.0.1:9 proto h2\n"
        " option http-buffer-request\n"  # an answer before the body has arrived would reset the stream
        " http-request return status 200 content-type application/grpc lf-string %[fc_http_major]/%[req.hdr(te)]\n"
    )
    process = await asyncio.create_subprocess_exec(
        "nsenter", f"--net={site.namespace}", "haproxy", "-f", task
    )
    try:
        while not (await site.curl("http://a.test:9", "--http2-prior-knowledge")).status:
            assert process.returncode is None
        await site.apply({"a.test,protocol=h2c": ""}, Certificates({"a.test": self_signed("a.test")}))
        await site.apply({"a.test,protocol=h2c": DEAD})
        assert (await site.curl("https://a.test", "-H", "te: trailers", "-d", "x")).body == "2/trailers"
    finally:
        process.kill()
        await process.wait()
