"""The dashboard at the address of a real cluster: what its proxies let through, and a deployer's daily work."""

import asyncio
import json
import os
import re
import shlex
import time
from contextlib import asynccontextmanager
from datetime import datetime
from zoneinfo import ZoneInfo

import pytest
from playwright.async_api import expect

from swarmpy.lab import nodes
from swarmpy.lab.layout import CLIENT
from tests.e2e.cluster import WEB_1, wait_until
from tests.e2e.private_labs import new_lab
from tests.e2e.route_requests import enable_acme, get
from tests.features.git.lab_site import site
from tests.web.browser import browser_page, launched, look, new_page, region, row, try_every_button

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

    async def confirm(self, verb, name="", *, closes=True):
        await look(self.page, f"hosted-{verb.lower().replace(' ', '-')}")
        button = self.dialog.get_by_role("button", name=verb, exact=True)
        if name:
            await self.dialog.get_by_label(f"Type {name} to confirm").wait_for()
            await expect(button).to_be_disabled()
            await self.dialog.get_by_label(f"Type {name} to confirm").fill(name)
        await button.click()
        if closes:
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
        snapshot = row(self.page, "Requested").last  # a clone takes later ones
        await expect(snapshot.get_by_role("button", name="Return")).to_be_visible(timeout=180_000)
        await self.run("exec", "shop_db", "sh", "-c", "echo second >/data/row")
        await self.press("Download a file", snapshot)
        await self.dialog.get_by_label("Path in its container").fill("/data/row")
        async with self.page.expect_download() as download:
            await self.confirm("Download")
        assert (await (await download.value).path()).read_text() == "first\n"
        return snapshot

    async def go_back(self, snapshot):
        await self.press("Return", snapshot)
        await self.confirm("Return", "shop", closes=False)
        await expect(self.dialog).to_contain_text("This goes on if you close the page")
        await self.page.reload()
        await self.has("first")

    async def finish_return(self):
        """Confirm a return, whose progress and result must be on the screen."""
        await self.confirm("Return", "shop", closes=False)
        await expect(self.dialog.get_by_role("listitem").first).to_be_in_viewport()
        await self.picture("returning")
        await expect(self.dialog.get_by_text("shop has returned to")).to_be_in_viewport(timeout=180_000)
        await self.picture("returned")
        await self.press("Close", self.dialog)

    async def picture(self, name):
        """Save what is on the screen, if $SWARMPY_SCREENSHOTS names a folder."""
        if folder := os.environ.get("SWARMPY_SCREENSHOTS"):
            await self.page.screenshot(path=f"{folder}/screen-{name}.png")

    async def save(self, name, value, *, add=False):
        """Store a variable, and wait until its deployment has ended."""
        number = len(self.site.rows("stack", "builds", "shop"))
        if add:
            await self.press("Add a variable")
            await self.dialog.get_by_label("Name").fill(name)
        else:
            await self.press("Change", row(self.page, name))
        await self.dialog.get_by_role("textbox", name="Value").fill(value)
        await self.confirm("Save")

        def has_ended():
            time.sleep(2)
            builds = self.site.rows("stack", "builds", "shop")
            return len(builds) > number and builds[-1]["State"] in ("succeeded", "failed")

        await self.until(has_ended, "the deployment has ended")

    def status(self, *flags):
        print(report := self.site.cluster.swarmpy("status", *flags, "shop", check=False).stdout)
        return report

    def stored(self):
        return {one["Name"]: one["Value"] for one in self.site.rows("stack", "env", "ls", "--reveal", "shop")}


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
        await page.get_by_role("button", name="from before that").click()
        await ann.finish_return()
        await ann.has("second")

        cluster.swarmpy("user", "rotate", "ann", node=ann.via)
        await expect(page.locator("h1")).to_have_text("Sign in")
        assert "shop" not in await page.locator("body").inner_text()


FRAGILE = COMPOSE.replace(
    "    x-routes:",
    """\
    command: [sh, -c, 'test "${MODE:-good}" != broken && exec /bin/serve']
    deploy: {update_config: {monitor: 2s}, rollback_config: {monitor: 1s}}
    x-routes:""",
)
ZONE = "Asia/Kathmandu"


async def is_asked_before_a_value_is_lost(ann):
    await ann.press("Add a variable")
    await ann.dialog.get_by_label("Name").fill("GREETING")
    await ann.dialog.get_by_role("textbox", name="Value").fill("other")
    await expect(ann.dialog.get_by_label("GREETING exists already")).to_be_visible()
    await ann.press("Save", ann.dialog)
    await ann.picture("exists")
    await ann.press("Cancel", ann.dialog)
    await ann.press("Change", row(ann.page, "GREETING"))
    await expect(ann.dialog.get_by_label("with an empty one")).to_be_visible()
    await ann.press("Save", ann.dialog)
    assert ann.stored() == {"GREETING": "first-value"}
    await ann.dialog.get_by_label("with an empty one").check()
    await ann.confirm("Save")
    await ann.has("GREETING=none", "shop_web", ("env",))
    await expect(row(ann.page, "Release 2")).to_contain_text(re.compile("Variables: GREETING.*by ann"))


async def gets_variables_back(ann):
    await is_asked_before_a_value_is_lost(ann)
    await ann.press("Roll back", ann.page.locator(".page-header"))
    await expect(ann.dialog).to_contain_text("Stored variables that return to release 1: GREETING")
    await ann.confirm("Roll back")
    await ann.has("GREETING=first-value", "shop_web", ("env",))
    for value in ("", "first-value"):
        assert "GREETING" in await ann.run("stack", "rollback", "--detach=false", "shop")
        assert ann.stored() == {"GREETING": value}

    await ann.save("MODE", "broken", add=True)
    await expect(region(ann.page, "Site")).to_contain_text("Failed values are still stored")
    await expect(row(ann.page, "Release 7")).to_contain_text("Succeeded")
    report = ann.status()
    assert "revert the change with 'swarmpy stack rollback --to 7 shop'" in " ".join(report.split())
    await look(ann.page, "failed-value")
    await ann.press("Revert the variables")
    await ann.confirm("Roll back")
    await expect(region(ann.page, "Variables")).not_to_contain_text("MODE")
    await expect(region(ann.page, "Site")).not_to_contain_text("still stored")
    assert ann.stored() == {"GREETING": "first-value"}


async def returns_and_comes_back(ann):
    snapshot = await ann.store_and_download()
    await ann.save("GREETING", "second-value")
    await ann.press("Start maintenance")
    await ann.confirm("Turn on")
    await ann.press("Return", snapshot)
    await ann.dialog.get_by_label("Type shop to confirm").fill("shop")
    await expect(ann.dialog).to_contain_text("Stored variables that return: GREETING")
    await ann.press("Cancel", ann.dialog)
    await ann.press("Return", snapshot)
    await ann.finish_return()  # which finds that the name must be typed again
    await ann.has("first")
    assert ann.stored() == {"GREETING": "first-value"}
    await ann.press("End maintenance")
    await ann.confirm("Turn off")
    await ann.has("first")

    report = json.loads(ann.status("--format=json"))
    last = report["cluster"]["stacks"][0]["last_return"]
    past, before = (
        f"{datetime.fromisoformat(last[key]['taken_at']).astimezone(ZoneInfo(ZONE)):%T}"
        for key in ("returned_to", "replaced")
    )
    said = ann.status()
    assert "returned to the data of" in said
    assert f"swarmpy stack rollback --data --at {last['replaced']['id'][:12]} shop" in said
    await expect(ann.page.get_by_text(f"Returned to the data of {past}.")).to_be_visible()
    await look(ann.page, "after-return")
    await ann.press(f"Return to the data of {before}, from before that")
    await ann.finish_return()
    await ann.has("second")
    assert ann.stored() == {"GREETING": "second-value"}


async def tries_every_button(page, stacks):
    """Return the labels of the buttons on the pages of each stack and its service."""
    labels = {}
    for stack in stacks:
        await page.goto(f"{ORIGIN}/#/stacks/{stack}")
        await expect(page.locator("h1")).to_have_text(stack)
        await expect(row(page, "Release 1")).to_be_visible()
        labels[stack] = await try_every_button(page)
        await page.get_by_role("link", name=f"{stack}_web", exact=True).first.click()
        await expect(page.locator("h1")).to_have_text(f"{stack}_web")
        labels[stack] |= await try_every_button(page)
    for link in await page.get_by_role("navigation", name="Sections").get_by_role("link").all():
        await link.click()
        await page.evaluate("new Promise(requestAnimationFrame)")
        await try_every_button(page)
    return labels


def follow_fragile(site, directory, *flags):
    site.project.push("First", {"compose.yaml": FRAGILE})
    site.project.push("Cart", branch="cart")
    site.run("grant", "add", "shop", "host=shop.test")
    site.run("swarm", "update", "--dashboard", f"{HOST},tls=internal")
    (directory / "prod.env").write_text("GREETING=first-value\n")
    site.follow("shop", "--env-file", str(directory / "prod.env"), *flags)


@asynccontextmanager
async def on_a_phone(site, browser, name, role):
    """Yield a new user, signed in on the stack's page."""
    scope = () if role == "admin" else ("--stack=shop",)
    token = site.cluster.swarmpy("user", "create", name, f"--role={role}", *scope).stdout.strip()
    options = {"ignore_https_errors": True, "timezone_id": ZONE, "viewport": {"width": 375, "height": 667}}
    async with new_page(browser, origin=ORIGIN, **options) as page:
        user = Deployer(site, page)
        await page.goto(f"{ORIGIN}/#/stacks/shop")
        await page.get_by_label("Token").fill(token)
        await user.press("Sign in")
        await expect(page.locator("h1")).to_have_text("shop")
        yield user


@pytest.mark.browser
@pytest.mark.ssh
@pytest.mark.parametrize("site", [1], indirect=True)
async def test_variables_go_back_on_a_phone(site, tmp_path):
    follow_fragile(site, tmp_path)
    async with (
        launched(browser_outside(site.cluster, tmp_path)) as browser,
        on_a_phone(site, browser, "ann", "deployer") as ann,
    ):
        await gets_variables_back(ann)
    assert not re.search("(first|second)-value", daemon_logs(site.cluster) + site.messages.read_text())


@pytest.mark.browser
@pytest.mark.ssh
@pytest.mark.parametrize("site", [1], indirect=True)
async def test_data_returns_on_a_phone_and_no_role_has_a_button_that_fails(site, tmp_path):
    follow_fragile(site, tmp_path, "--previews=cart", "--preview-domain=preview.test")
    offered = {}
    async with launched(browser_outside(site.cluster, tmp_path)) as browser:
        async with on_a_phone(site, browser, "ann", "deployer") as ann:
            await returns_and_comes_back(ann)
        site.run("stack", "env", "set", "shop", "MODE=broken", status=1)
        shop, preview = sorted(one["Name"] for one in site.rows("stack", "ls"))
        for role in ("viewer", "deployer", "admin"):
            async with on_a_phone(site, browser, f"a-{role}", role) as user:
                offered[role] = await tries_every_button(user.page, (shop, preview))
    only_deployers = offered["deployer"][shop] - offered["viewer"][shop]
    assert {"Return", "Roll back", "Change", "Revert the variables"} <= only_deployers
    assert offered["deployer"][preview] == offered["viewer"][preview] < offered["admin"][preview]


def daemon_logs(cluster):
    return "".join(nodes.log_path(cluster.lab, one, "daemon").read_text() for one in cluster.lab.members)
