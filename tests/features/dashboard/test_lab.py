"""The dashboard at the address of a real cluster: what its proxies let through, and a deployer's daily work."""

import asyncio
import json
import re
import shlex
from datetime import UTC, datetime

import pytest
from playwright.async_api import expect

from swarmpy.lab import nodes
from swarmpy.lab.layout import CLIENT
from tests.e2e.cluster import WEB_1, wait_until
from tests.e2e.private_labs import new_lab
from tests.e2e.route_requests import enable_acme, get
from tests.features.git.lab_site import site
from tests.web.browser import browser_page, look, region, row

__all__ = ["site"]
pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.timeout(900)]

HOST = "ops.shop.test"
ORIGIN = f"https://{HOST}"
COMPOSE = f"""\
services:
  web:
    image: {WEB_1}
    environment: ['GREETING=${{GREETING:-none}}']
    x-routes: ["shop.test,tls=off"]
    stop_grace_period: 1s
  db:
    image: {WEB_1}
    volumes: ["data:/data"]
    stop_grace_period: 1s
volumes:
  data:
"""


@pytest.mark.pebble
def test_only_a_manager_serves_it_and_only_over_https():
    def ask(node, *flags, url=f"{ORIGIN}/"):
        address = cluster.lab.node(node).address
        resolve = [f"--resolve={HOST}:{port}:{address}".split("=") for port in (80, 443)]
        command = "curl", "-s", "--noproxy", "*", "-m", "20", "-w", " %{http_code}", *resolve[0], *resolve[1]
        return cluster.exec_on(CLIENT, *command, *flags, url, check=False).stdout

    def keys(node):
        script = f"grep -cF {HOST} /run/swarmpy-routes/certificates.list"
        return int(cluster.exec_on(node, "sh", "-c", script, check=False).stdout)

    with new_lab("address", workers=1) as cluster:
        trust = "--cacert", str(enable_acme(cluster, HOST))
        cluster.swarmpy("swarm", "update", "--dashboard", HOST)
        wait_until(lambda: ask("m1", *trust).endswith(" 200"), 120, "a manager has the CA's certificate")
        assert (keys("m1"), keys("w1")) == (1, 0)
        assert ask("w1", "-k").endswith(" 421")
        assert ask("m1", url=f"http://{HOST}/api/session").endswith(" 308")
        large = "--http1.1", "-d", "x" * 20_000  # curl takes the reset of an HTTP/2 upload for an error
        assert ask("m1", *trust, *large, url=f"{ORIGIN}/api/sign-in").endswith(" 413")

        cluster.create("any", "--route=*,tls=off", "--route=*.shop.test,tls=internal")
        wait_until(lambda: "version=1" in get(cluster, "w1", host="other.test"), 60, "the catch-all serves")
        for node in ("m1", "w1"):
            for url in (f"{ORIGIN}/a", f"http://{HOST}/a", f"{ORIGIN}//a/%2e;b"):
                assert "version=" not in ask(node, "-k", url=url)
        refused = cluster.swarmpy("service", "update", f"--route-add={HOST}/a", "any", check=False)
        assert "is the host of the dashboard" in refused.stderr

        created = cluster.swarmpy("user", "create", "ann", "--role=viewer")
        assert f"Sign in with it at {ORIGIN}." in created.stderr
        token = "-H", f"Authorization: Bearer {created.stdout.strip()}", "-H", f"Origin: {ORIGIN}"
        reply = ask("m1", *trust, *token, "-d", "{}", url=f"{ORIGIN}/api/sign-in")
        session = "-H", f"Authorization: Bearer {json.loads(reply.removesuffix(' 200'))['session']}"
        cluster.kill("m1", "daemon")
        cluster.start("m1", "daemon")
        routes = f"{ORIGIN}/api/routes"
        wait_until(
            lambda: ask("m1", *trust, *session, url=routes).endswith(" 200"),
            60,
            "the session outlasts a restart",
        )

        cluster.swarmpy("swarm", "update", "--dashboard", f"{HOST},allow=192.0.2.0/24")
        wait_until(lambda: ask("m1", *trust, *session, url=routes).endswith(" 403"), 30, "allow applies")
        cluster.swarmpy("swarm", "update", "--dashboard", "none")
        wait_until(lambda: "version=1" in ask("m1", "-k"), 30, "the wildcard has the host")
        assert cluster.exec_on("m1", "test", "-e", "/run/swarmpy-dashboard", check=False).returncode


def browser_outside(cluster, directory):
    """Return a program that runs Chromium on the lab's client, where the dashboard's name has all managers."""
    hosts = directory / "hosts"
    hosts.write_text("".join(f"{cluster.lab.node(name).address} {HOST}\n" for name in cluster.managers))
    network = f"/proc/{nodes.require_running(cluster.lab, cluster.lab.node(CLIENT)).pid}/ns/net"
    inside = (
        f'mount --bind {hosts} /etc/hosts && exec chromium "$@" --no-proxy-server --disable-features=AsyncDns'
    )
    program = directory / "browser"
    program.write_text(
        f'#!/bin/sh\nexec nsenter --net={network} unshare -m sh -c {shlex.quote(inside)} sh "$@"\n'
    )
    program.chmod(0o755)
    return str(program)


class Deployer:
    """Works on the page of a stack."""

    def __init__(self, site, page):
        self.site = site
        self.page = page
        self.via = "m1"
        self.dialog = page.get_by_role("dialog")

    async def run(self, *args):
        return await asyncio.to_thread(self.site.run, *args)

    async def until(self, condition, description):
        await asyncio.to_thread(wait_until, condition, 180, description)

    async def press(self, label, within=None):
        await (
            (within or self.page.locator("main")).get_by_role("button", name=label, exact=True).first.click()
        )

    async def confirm(self, verb, name=""):
        await look(self.page, f"hosted-{verb.lower().replace(' ', '-')}")
        button = self.dialog.get_by_role("button", name=verb, exact=True)
        if name:
            await self.dialog.get_by_label(f"Type {name} to confirm").wait_for()
            await expect(button).to_be_disabled()
            await self.dialog.get_by_label(f"Type {name} to confirm").fill(name)
        await button.click()
        await expect(self.dialog).to_have_count(0, timeout=180_000)

    async def has(self, text, service="shop_db", command=("cat", "/data/row")):
        def found():
            return (
                text
                in self.site.cluster.swarmpy("exec", service, *command, node=self.via, check=False).stdout
            )

        await self.until(found, f"{service} has {text}")
        await expect(self.page.get_by_text("Under way", exact=True)).to_have_count(0, timeout=180_000)

    async def sign_in(self, token):
        await self.page.goto(ORIGIN)
        await self.page.get_by_label("Token").fill("SWMUSR-1-wrong")
        await self.press("Sign in")
        await expect(self.page.get_by_role("alert")).to_contain_text("Invalid token")
        await look(self.page, "hosted-sign-in")
        await self.page.get_by_label("Token").fill(f" {token} ")
        await self.press("Sign in")
        await expect(self.page.locator("h1")).to_have_text("shop")
        assert token not in await self.page.evaluate(
            "JSON.stringify([localStorage, sessionStorage, document.cookie])"
        )
        await expect(region(self.page, "Site").get_by_role("link", name="http://shop.test")).to_be_visible()
        await expect(row(self.page, "shop_data")).to_be_visible()
        await look(self.page, "hosted-stack")

    async def steer(self):
        web = row(self.page, "shop_web")
        await self.press("Scale", web)
        await self.dialog.get_by_label("Replicas").fill("2")
        await self.confirm("Scale")
        await expect(web).to_contain_text("2/2")
        await self.press("Start maintenance")
        await self.confirm("Turn on")
        await self.until(lambda: get(self.site.cluster, "w1").endswith("503"), "the maintenance page")
        await self.press("End maintenance")
        await self.confirm("Turn off")
        await self.until(lambda: get(self.site.cluster, "w1").endswith("200"), "the site")
        await self.press("Restart", web)
        await self.confirm("Restart")

    async def change_variables(self):
        environment = "shop_web", ("env",)
        await self.press("Add a variable")
        await self.dialog.get_by_label("Name").fill("GREETING")
        await self.dialog.get_by_label("Value").fill("a <b> value")
        await self.confirm("Save")
        await self.press("Build log")
        await expect(self.dialog).to_contain_text("Succeeded", timeout=180_000)
        await self.press("Close", self.dialog)
        await self.has("GREETING=a <b> value", *environment)
        assert "a <b> value" not in await self.page.locator("body").inner_text()
        await self.press("Remove", row(self.page, "GREETING"))
        await self.confirm("Remove")
        await self.has("GREETING=none", *environment)
        await self.press("Roll back", self.page.locator(".page-header"))
        await self.confirm("Roll back")
        await self.has("GREETING=a <b> value", *environment)

    async def retry(self):
        commit = self.site.project.push("Broken", {"compose.yaml": "services: ["})
        await asyncio.to_thread(self.site.ended, "shop", commit, "failed")
        builds = len(self.site.rows("stack", "builds", "shop"))
        await self.press("Retry the commit")
        await self.confirm("Retry")
        await self.until(lambda: len(self.site.rows("stack", "builds", "shop")) > builds, "another build")

    async def store_and_download(self):
        await self.run("exec", "shop_db", "sh", "-c", "echo first >/data/row")
        await self.press("Take a snapshot")
        await self.confirm("Take it")
        snapshot = row(self.page, "Complete").filter(has_text="On request").last  # a clone takes later ones
        await expect(snapshot).to_be_visible(timeout=180_000)
        await self.run("exec", "shop_db", "sh", "-c", "echo second >/data/row")
        await self.press("Download a file", snapshot)
        await self.dialog.get_by_label("Path in its container").fill("/data/row")
        async with self.page.expect_download() as download:
            await self.confirm("Download")
        assert (await (await download.value).path()).read_text() == "first\n"
        return snapshot

    async def go_back(self, snapshot):
        await self.press("Return to a time")
        await self.dialog.get_by_label("Time, in UTC").fill(f"{datetime.now(UTC):%Y-%m-%dT%H:%M}")
        await expect(self.dialog).to_contain_text("shop_data")
        await self.press("Cancel", self.dialog)
        await self.press("Return with data", snapshot)
        await self.confirm("Return", "shop")
        await self.page.reload()
        await self.has("first")


@pytest.mark.browser
@pytest.mark.ssh
@pytest.mark.parametrize("site", [3], indirect=True)
async def test_a_deployer_does_a_sites_daily_work(site, tmp_path):
    cluster = site.cluster
    site.project.push("First", {"compose.yaml": COMPOSE})
    site.run("grant", "add", "shop", "host=shop.test")
    site.run("swarm", "update", "--dashboard", f"{HOST},tls=internal")
    for manager in cluster.managers:
        site.run("node", "update", "--availability=pause", manager)
    site.follow("shop")
    token = cluster.swarmpy("user", "create", "ann", "--role=deployer", "--stack=shop").stdout.strip()
    options = {"ignore_https_errors": True, "timezone_id": "UTC", "viewport": {"width": 390, "height": 800}}
    async with browser_page(origin=ORIGIN, program=browser_outside(cluster, tmp_path), **options) as page:
        ann = Deployer(site, page)
        await ann.sign_in(token)
        await ann.steer()
        await ann.change_variables()
        snapshot = await ann.store_and_download()

        await ann.run("user", "update", "--stack-add=staging", "ann")
        await ann.run("stack", "clone", "shop", "staging")
        await ann.run("exec", "staging_db", "sh", "-c", "echo trial >/data/row")
        await page.goto(f"{ORIGIN}/#/stacks/staging")
        await ann.press("Refresh the clone")
        await ann.confirm("Refresh", "staging")
        await ann.has("second", "staging_db")

        await page.goto(f"{ORIGIN}/#/stacks/shop")
        await ann.go_back(snapshot)
        await ann.retry()
        await look(page, "hosted-returned")
        assert re.search("user signed in: user=ann .*caller_address=10.99", daemon_logs(cluster))

        serving = (await (await page.reload()).server_addr())["ipAddress"]
        await expect(page.locator(".connection")).to_have_text("Live")
        lost, ann.via, _ = sorted(
            cluster.managers, key=lambda name: cluster.lab.node(name).address != serving
        )
        cluster.kill(lost, "node")
        await expect(page.locator(".connection")).to_have_text("Not live")
        await expect(page.locator(".connection")).to_have_text("Live", timeout=180_000)
        await ann.press("Undo")
        await ann.confirm("Return", "shop")
        await ann.has("second")

        cluster.swarmpy("user", "rotate", "ann", node=ann.via)
        await expect(page.locator("h1")).to_have_text("Sign in")
        assert "shop" not in await page.locator("body").inner_text()


def daemon_logs(cluster):
    return "".join(nodes.log_path(cluster.lab, one, "daemon").read_text() for one in cluster.lab.members)
