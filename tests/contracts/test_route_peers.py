"""Routes against real peers: Traefik gets the same requests, and Chromium submits a form."""

import asyncio
import json
import shutil
import subprocess

import pytest

from tests.contracts.proxy_site import TASKS, self_signed
from tests.contracts.route_sites import certificates, cookies, root, site, versions
from tests.plugins.prerequisites import TRAEFIK

__all__ = ["site"]

pytestmark = [root, pytest.mark.slow]
TRAEFIK_PORT = 8443
REQUESTS = (
    ("/a%20b/?q=1&r=%2F",),
    ("/", "-d", "x" * 100_000),
    ("/", "-H", "Transfer-Encoding: chunked", "-d", "x"),
    ("/", "-X", "DELETE"),
    ("/", "-H", "X-Forwarded-For: 192.0.2.1", "-H", "X-Forwarded-Proto: http"),
    ("/", *cookies(16_000)),
    ("/", *cookies(60_000)),
    ("/page?cookies=4",),
    ("/die", "-d", "x"),
    ("/die?reset", "-d", "x"),
    ("/die", "-X", "PUT", "-d", "x"),
    ("/die", "-X", "DELETE"),
)
COMPARED = ("path", "size", "cookie", "x-forwarded-for", "x-forwarded-proto", "x-real-ip")


@pytest.fixture
async def traefik(site, tmp_path):
    (pem := tmp_path / "a.pem").write_bytes(self_signed("a.test"))
    settings = {
        "http": {
            "routers": {"web": {"rule": "Host(`a.test`)", "service": "web", "tls": {}}},
            "services": {"web": {"loadBalancer": {"servers": [{"url": f"http://127.0.0.1:{TASKS['t1']}"}]}}},
        },
        "tls": {"certificates": [{"certFile": str(pem), "keyFile": str(pem)}]},
    }
    (file := tmp_path / "routes.yaml").write_text(json.dumps(settings))
    options = (f"--entrypoints.tls.address=:{TRAEFIK_PORT}", f"--providers.file.filename={file}")
    process = await asyncio.create_subprocess_exec(
        "nsenter", f"--net={site.namespace}", TRAEFIK, *options, stdout=subprocess.DEVNULL
    )
    try:
        while (await site.curl(f"https://a.test:{TRAEFIK_PORT}")).status != 200:
            assert process.returncode is None
            await asyncio.sleep(0.1)
        yield
    finally:
        process.kill()
        await process.wait()


@pytest.mark.traefik
@pytest.mark.usefixtures("traefik")
@versions
async def test_the_client_and_the_application_see_the_same_as_with_traefik(site, version):
    async def outcome(port, path, *options):
        site.fatal.clear()
        reply = await site.curl(f"https://a.test:{port}{path}", version, *options)
        seen = {key: reply.seen.get(key) for key in COMPARED}
        return reply.status, reply.head.lower().count("set-cookie"), seen, list(site.fatal)

    await site.apply({"a.test": "t1"}, certificates())
    for request in REQUESTS:
        assert await outcome(443, *request) == await outcome(TRAEFIK_PORT, *request), request[0]


@pytest.mark.browser
@pytest.mark.parametrize("protocol", ["h2", "http/1.1"])
async def test_chromium_submits_a_form_to_a_dying_application_exactly_once(site, tmp_path, protocol):
    from playwright.async_api import async_playwright

    (program := tmp_path / "chromium").write_text(
        f'#!/bin/sh\nexec nsenter --net={site.namespace} {shutil.which("chromium")} "$@"\n'
    )
    program.chmod(0o755)
    flags = ["--host-resolver-rules=MAP a.test 127.0.0.1", "--no-proxy-server"]
    flags += ["--disable-http2"] * (protocol != "h2")
    await site.apply({"a.test": "t1 t2"}, certificates())
    async with async_playwright() as playwright:
        browser = await playwright.chromium.launch(executable_path=program, args=flags)
        page = await browser.new_page(ignore_https_errors=True)
        await page.goto("https://a.test/page")
        async with page.expect_navigation() as navigation:
            await page.click("button")
        status = (await navigation.value).status
        used = await page.evaluate("performance.getEntriesByType('navigation')[0].nextHopProtocol")
        await browser.close()
    assert (status, used, site.fatal) == (502, protocol, ["POST"])
