"""Chromium loads a site with hashed assets through two nodes, while its three replicas are updated."""

import asyncio
import itertools
import os
import shutil
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.async_api import Browser, async_playwright

from swarmpy.lab import lab as labs
from swarmpy.lab import nodes
from tests.cli.ssh.server import write_script
from tests.e2e.cluster import WEB_1, Cluster
from tests.web.browser import CHROMIUM_FLAGS

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.browser, pytest.mark.timeout(600)]
MIN_LOADS = 200
SITE = """
mkdir -p /site/assets && cd /site
echo "<title>$V</title><script type=module src=/assets/index-$V.js></script>" >index.html
echo "import {version} from './chunk-$V.js'; window.loaded = version" >assets/index-$V.js
echo "export const version = '$V'" >assets/chunk-$V.js
printf 'E404:index.html\\n.js:text/javascript\\n' >/httpd.conf
exec httpd -f -c /httpd.conf
"""
"""Laid out as Vite builds it. A missing file gets the page."""
BALANCER = """
defaults
 mode http
 timeout connect 10s
 timeout client 1m
 timeout server 1m
listen nodes
 bind 127.0.0.1:8099
 balance roundrobin
 http-request del-header cookie if {{ req.hdr(no-cookies) -m found }}
 server m1 {}:80
 server w1 {}:80
"""
"""Sends each request to the other node, and drops the cookies of one visitor as a CDN would."""


@pytest.fixture
def pair() -> Iterator[Cluster]:
    lab = labs.up(f"assets-{os.getpid()}", print, managers=1, workers=1, owned=True)
    try:
        yield Cluster(lab)
    finally:
        labs.down(lab.name, print)


async def browse(browser: Browser, loads: Counter, until: asyncio.Future, *, cookies: bool) -> None:
    """Count page loads by the versions of the page and of its scripts."""
    page = await browser.new_page(extra_http_headers={} if cookies else {"No-Cookies": "1"})
    session = await page.context.new_cdp_session(page)
    await session.send("Network.enable")
    await session.send("Network.setCacheDisabled", {"cacheDisabled": True})
    while not until.done():
        await page.goto("http://shop.test:8099/")
        loads[tuple(await page.evaluate("[document.title, window.loaded]"))] += 1
    await page.close()


async def test_no_page_load_breaks_during_an_update(pair: Cluster, tmp_path: Path) -> None:
    async def service(*args: str) -> None:
        await asyncio.to_thread(pair.swarmpy, "service", *args, seconds=120)

    options = ["--route", "shop.test,tls=off,port=80", "--replicas", "3", "--stop-grace-period", "1s"]
    await service("create", "--name", "shop", *options, "-e", "V=1", "--entrypoint", "sh", WEB_1, "-c", SITE)
    enter = ["nsenter", "-n", "-t", str(nodes.require_running(pair.lab, pair.lab.node("m1")).pid)]
    write_script(tmp_path / "chromium", f'exec {" ".join(enter)} {shutil.which("chromium")} "$@"')
    (tmp_path / "balancer").write_text(BALANCER.format(*(pair.lab.node(one).address for one in ("m1", "w1"))))
    balancer = await asyncio.create_subprocess_exec(*enter, "haproxy", "-f", tmp_path / "balancer")
    flags = [*CHROMIUM_FLAGS, "--host-resolver-rules=MAP shop.test 127.0.0.1", "--no-proxy-server"]
    loads = Counter()
    try:
        async with async_playwright() as playwright:
            browser = await playwright.chromium.launch(executable_path=tmp_path / "chromium", args=flags)
            for version in itertools.count(2):
                update = asyncio.create_task(service("update", "--env-add", f"V={version}", "shop"))
                await asyncio.gather(
                    update, *(browse(browser, loads, update, cookies=on) for on in (True, False))
                )
                broken = sum(count for (page, script), count in loads.items() if page != script)
                print(f"{broken} of {loads.total()} page loads were broken: {dict(loads)}", flush=True)
                assert not broken
                if loads.total() >= MIN_LOADS:
                    break
            await browser.close()
    finally:
        balancer.terminate()
        await balancer.wait()
    assert loads.keys() >= {("1", "1"), ("2", "2")}
