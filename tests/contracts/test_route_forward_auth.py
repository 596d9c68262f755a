"""`forward-auth` on HAProxy: what the service is asked, and what reaches the application and the visitor."""

import asyncio
import re
import shutil
from dataclasses import replace

import pytest

from tests.contracts.authenticators import PORT, Authenticator, asking
from tests.contracts.route_sites import (
    PASSWORD,
    TIMEOUT,
    certificates,
    cookies,
    root,
    site,
    until_logged,
    versions,
)
from tests.plugins.prerequisites import OAUTH2_PROXY

__all__ = ["site"]
pytestmark = root

ROUTE = f"a.test,port=8001,https-redirect=false,forward-auth=http://auth:{PORT}/verify?rd=%2F Remote-User Remote-Groups Remote-Email"
SESSION = ("-b", "session=ok")


@pytest.fixture
async def auth(site):
    await (service := Authenticator()).start(site.socket())
    yield service
    await service.stop()


async def apply(site, routes=ROUTE, **options):
    await site.proxy.apply(site.namespace, asking(routes, certificates=certificates(), **options))


def header(reply, name):
    return re.findall(rf"(?im)^{name}: *(.*?)\r?$", reply.head)


async def until_asked(auth, count=1):
    async with asyncio.timeout(TIMEOUT):
        while len(auth.requests) < count:
            await asyncio.sleep(0.02)


@versions
async def test_the_service_is_asked_as_by_traefik_and_only_it_names_the_user(site, auth, version):
    await apply(site)
    auth.headers += [("Set-Cookie", "session=new"), ("Set-Cookie", "other=1")]
    forged = ["Remote-User", "remote_user", "Remote.User", "REMOTE-EMAIL", "X-Original-URL", "X_Real_IP"]
    forged += [
        f"X{dash}Forwarded{dash}{name}" for dash in "-_" for name in ("Uri", "Method", "Host", "Backend")
    ]
    options = (version, *SESSION, "-dbody", "-HHost: A.test.:8443", *(f"-H{name}: forged" for name in forged))
    reply = await site.curl("https://a.test/a%20b?c=d", *options)
    [asked] = auth.requests
    assert (asked.method, asked.raw_path, asked.body_exists) == ("GET", "/verify?rd=%2F", False)
    assert {name.lower(): value for name, value in asked.headers.items() if "forwarded" in name.lower()} == {
        "x-forwarded-for": "127.0.0.1",
        "x-forwarded-host": "a.test:8443",
        "x-forwarded-method": "POST",
        "x-forwarded-port": "8443",
        "x-forwarded-proto": "https",
        "x-forwarded-uri": "/a%20b?c=d",
    }
    assert (asked.host, "X-Original-URL" in asked.headers) == (f"auth:{PORT}", False)
    identity = {name: value for name, value in reply.seen.items() if name.startswith(("remote", "secret"))}
    assert (identity, reply.seen["size"]) == ({"remote-user": "ann", "remote-groups": "a, b"}, 4)
    assert header(reply, "set-cookie") == ["session=new", "other=1"]
    assert header(reply, "cache-control") == ["private"]


@versions
async def test_the_visitor_gets_the_redirect_or_refusal_with_its_cookies(site, auth, version):
    await apply(site)
    reply = await site.curl("https://a.test/slow", version)
    assert (reply.status, reply.body, header(reply, "location")) == (302, "sign in", ["/sign-in"])
    assert header(reply, "set-cookie") == ["csrf=1", "next=2"]
    large = b"x" * 50_000
    for answer, status, body in [
        (b"401 No\r\nTransfer-Encoding: chunked\r\n\r\n2\r\na\0\r\n3\r\n\r\nb\r\n0\r\n\r\n", 401, "a\0\r\nb"),
        (b"403 No\r\n\r\nuntil the close", 403, "until the close"),
        (b"103 Hints\r\n\r\nHTTP/1.1 500 Oops\r\nContent-Length: 0\r\n\r\n", 500, ""),
        (b"304 Same\r\n\r\n", 304, ""),
        (b"403 No\r\nContent-Length: 50000\r\n\r\n" + large, 403, large.decode()),
        (b"403 No\r\nContent-Length: 100000\r\n\r\n" + large * 2, 403, ""),
    ]:
        auth.answer = b"HTTP/1.1 " + answer
        reply = await site.curl("https://a.test/slow", version, *SESSION)
        assert (reply.status, reply.body) == (status, body)
    assert site.slow_requests == 0
    assert "forward-auth service refused" in (await until_logged(site, 1))[0][3]


async def test_no_route_of_the_service_lets_a_client_set_or_remove_an_identity(site, auth):
    fewer = f"b.test,port=8001,tls=off,forward-auth=http://auth:{PORT}/ Authorization Cookie"
    await apply(site, f"{ROUTE}; a.test/open,port=8001,https-redirect=false; {fewer}")
    sent = (*SESSION, "-HRemote-User: root", "-HRemote_Groups: admins", "-HAuthorization: Bearer own")
    for url, credentials in (("a.test/open", {"authorization", "cookie"}), ("b.test/", set())):
        seen = (await site.curl(f"http://{url}", *sent)).seen
        assert seen["task"] == "t1"
        assert {
            name for name in seen if name.startswith(("remote", "authorization", "cookie"))
        } == credentials
    seen = (await site.curl("http://a.test/", *SESSION, "-HConnection: x, Remote-Groups")).seen
    assert "remote" not in seen.get("connection", "").lower(), "a proxy in the task would drop that header"


async def test_without_an_answer_nothing_reaches_the_application(site, auth):
    async def status():
        return (await site.curl("http://a.test/slow", *SESSION)).status

    await apply(site, f"{ROUTE},hold-timeout=0")
    for auth.answer in (b"", b"200 OK\r\n\r\n", b"HTTP/1.1 200 OK\r\nRemote-", b"HTTP/1.1 101 Other\r\n\r\n"):
        assert await status() == 503
    assert "forward-auth service gave no answer" in (await until_logged(site, 1))[0][3]
    auth.answer = None
    for options in ({"auth_tasks": ()}, {"is_known": False}):
        await apply(site, f"{ROUTE},hold-timeout=0", **options)
        assert await status() == 503
    closed = asking(f"{ROUTE},hold-timeout=1s".replace(str(PORT), "9"))
    await site.proxy.apply(
        site.namespace, replace(closed, backends=(replace(closed.backends[0], error_page=b"own"),))
    )
    assert ((reply := await site.curl("http://a.test/slow", *SESSION)).status, reply.body) == (503, "own")
    assert site.slow_requests == 0


async def test_a_client_that_leaves_while_the_service_decides_is_not_served(site, auth):
    await apply(site)
    auth.may_answer.clear()
    assert (await site.curl("http://a.test/slow", "-m", "1")).status == 0
    auth.may_answer.set()
    assert (await site.curl("http://a.test/", *SESSION)).task == "t1"
    assert site.slow_requests == 0


async def test_uploads_websockets_and_large_headers_work(site, auth, tmp_path):
    await apply(site)
    auth.headers.append(("Remote-Email", "é" + "x" * 8000))
    (upload := tmp_path / "upload").write_bytes(b"x" * 3_000_000)
    for options in (
        ["--http2"],
        ["--http1.1", "-HExpect:"],
        ["--http1.1", "-HExpect:", "-HTransfer-Encoding: chunked"],
    ):
        seen = (await site.curl("https://a.test/", *SESSION, *options, "-T", str(upload))).seen
        assert (seen["size"], seen["remote-email"]) == (3_000_000, auth.headers[-1][1])
    name, value = cookies(60_000)
    assert (await site.curl("http://a.test/", name, f"{value}; session=ok")).task == "t1"
    async with site.client() as client:
        assert (
            await client.get("/ws", headers={"Upgrade": "websocket"}, allow_redirects=False)
        ).status == 302
        async with client.ws_connect("/ws", headers={"Cookie": "session=ok"}) as connection:
            await connection.send_str("hello")
            assert await connection.receive_str() == "hello"


async def test_a_password_comes_first_and_is_not_sent_to_the_service(site, auth):
    await apply(site, f"{ROUTE},basic-auth={PASSWORD}")
    assert ((await site.curl("http://a.test/", *SESSION)).status, auth.requests) == (401, [])
    assert (await site.curl("http://a.test/", *SESSION, "-u", "ann:secret")).task == "t1"
    assert "Authorization" not in auth.requests[0].headers


async def test_a_request_waits_for_the_services_next_task_and_the_old_one_drains(site, auth):
    await apply(site)
    workers = await site.workers()
    auth.may_answer.clear()
    first = asyncio.create_task(site.curl("http://a.test/", *SESSION))
    await until_asked(auth)
    await apply(site, auth_tasks=())
    assert await site.proxy.busy_tasks() == {"a1"}
    second = asyncio.create_task(site.curl("http://a.test/", *SESSION))
    auth.may_answer.set()
    assert (await first).task == "t1"
    assert not (await asyncio.wait([second], timeout=0.5))[0]
    await apply(site, auth_tasks=("a2",))
    assert ((await second).task, await site.workers()) == ("t1", workers)


async def test_no_request_fails_through_reloads_and_connections_are_reused(site, auth):
    statuses = []

    async def visit():
        async with site.client() as client:
            while not site.release.is_set():
                async with client.get("/", headers={"Cookie": "session=ok"}) as reply:
                    statuses.append((reply.status, (await reply.text()).count('"ann"')))

    await apply(site)
    async with asyncio.TaskGroup() as group:
        for _ in range(4):
            group.create_task(visit())
        for number in range(3):
            await until_asked(auth, len(auth.requests) + 100)
            await apply(site, f"{ROUTE}; b{number}.test,port=8002,tls=off")
        site.release.set()
    assert set(statuses) == {(200, 1)}
    assert len(auth.peers) < len(auth.requests) / 2


@pytest.mark.browser
@pytest.mark.oauth2_proxy
async def test_chromium_signs_in_through_oauth2_proxy(site, tmp_path):
    from playwright.async_api import async_playwright

    (users := tmp_path / "users").write_text("ann:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=\n")  # "secret"
    flags = [f"--http-address=127.0.0.1:{PORT}", f"--htpasswd-file={users}", f"--cookie-secret={'k' * 32}"]
    flags += ["--upstream=static://202", "--reverse-proxy", "--set-xauthrequest", "--email-domain=*"]
    flags += ["--provider=github", "--client-id=unused", "--client-secret=unused"]
    server = await asyncio.create_subprocess_exec("nsenter", f"--net={site.namespace}", OAUTH2_PROXY, *flags)
    (program := tmp_path / "chromium").write_text(
        f'#!/bin/sh\nexec nsenter --net={site.namespace} {shutil.which("chromium")} "$@"\n'
    )
    program.chmod(0o755)
    try:
        tool = f"a.test,port=8001,forward-auth=http://auth:{PORT}/ X-Auth-Request-User"
        await apply(site, f"{tool}; a.test/oauth2,port={PORT}")
        async with async_playwright() as playwright:
            options = ["--host-resolver-rules=MAP a.test 127.0.0.1", "--no-proxy-server"]
            browser = await playwright.chromium.launch(executable_path=program, args=options)
            page = await browser.new_page(ignore_https_errors=True)
            await page.set_extra_http_headers({"X-Auth-Request-User": "root"})
            refused = await page.goto("https://a.test/report?year=1")
            await page.fill("[name=username]", "ann")
            await page.fill("[name=password]", "secret")
            async with page.expect_navigation() as navigation:
                await page.press("[name=password]", "Enter")
            seen = await (await navigation.value).json()
            signed_out = await page.goto("https://a.test/oauth2/sign_out")
            await browser.close()
    finally:
        server.kill()
        await server.wait()
    assert (refused.status, signed_out.status) == (403, 403)
    assert (seen["path"], seen["x-auth-request-user"]) == ("/report?year=1", "ann")
