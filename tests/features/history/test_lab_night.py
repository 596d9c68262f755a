"""After a bad night, the CLI and the dashboard name each event with its time and cause.

SWARMPY_SCREENSHOT=docs/dashboard.png pytest tests/features/history/test_lab_night.py      also writes the README's picture
"""

import asyncio
import json
import os

import pytest
from playwright.async_api import expect

from swarmpy.cli.format.human import parse_timestamp
from tests.e2e.cluster import wait_until
from tests.features.git.lab_site import site
from tests.features.history.night import CRASHES, FIRST_CRASH, VIA, Night
from tests.web.browser import browser_page, dashboard_process, go, region

__all__ = ["site"]
pytestmark = [
    pytest.mark.lab,
    pytest.mark.ssh,
    pytest.mark.browser,
    pytest.mark.full,
    pytest.mark.timeout(900),
]


@pytest.mark.parametrize("site", [3], indirect=True)
def test_the_morning_after(site):
    night = Night(site)
    night.run()
    check_requests(night)
    without_old_leader = {(one["time"], one["text"]) for one in night.entries()}
    night.restart_old_leader()

    def agrees():
        reply = night.cluster.swarmpy("explain", "--since", "1h", "--json", node="m1").stdout
        entries = [one for one in json.loads(reply)["entries"] if one["kind"] != "node-changed"]
        return {(one["time"], one["text"]) for one in entries} == without_old_leader

    wait_until(agrees, 60, "the old leader has the timeline that the others had without it")
    check_timeline(night)
    check_lost_nodes(night)
    asyncio.run(check_dashboard(night))


def check_requests(night):
    """The history has every 5xx that the client got, once, on both managers that are left."""
    failed = sum(status >= 500 for status in night.statuses)

    def counted(node):
        [row] = night.site.rows("stats", "--since", "1h", "shop_web", via=node)
        return int(row["Errors"])

    wait_until(lambda: counted("m2") == counted("m3") == failed, 60, f"{failed} failed requests are recorded")
    assert sum(entry["failed_requests"] for entry in night.entries("http://shop.test/")) == failed
    bad = night.site.rows("stack", "history", "shop", via=VIA)[1]
    assert 0 < int(bad["FailedRequests"].split()[0]) <= failed


def check_timeline(night):
    screen = night.cli("explain", "--since", "12h")
    print(screen)
    assert len(screen.splitlines()) <= 24
    entries = night.entries()
    for kind, causes in {
        "task-failed": ("shop_queue", f"{CRASHES} tasks", "exit (3)", FIRST_CRASH),
        "out-of-memory": ("shop_reports", "32MiB", "a child process", "loading the yearly report"),
        "release": ("release 2 failed", night.bad_commit[:7], "Test Author", "Add regional taxes"),
        "node-down": ("w1", "heartbeat failure", "shop_reports"),
        "leader": ("m1 stopped responding",),
    }.items():
        [entry] = [
            one for one in entries if one["kind"] == kind and all(text in json.dumps(one) for text in causes)
        ]
        started, ended = night.times[kind]
        assert started - 2 <= parse_timestamp(entry["time"]) <= ended
        assert all(text in screen for text in causes)


def check_lost_nodes(night):
    lines = night.cli("service", "logs", "--since", "1h", "--grep", "report finished", "shop_reports")
    assert int(lines.split()[-1]) >= night.times["node-down"][0] - 10
    rows = {row["Name"]: row for row in night.site.rows("stats", "--since", "1h", via=VIA)}
    assert rows["shop_reports"]["MemPeak"].endswith("/ 32MiB")
    assert all(rows[name]["Disk"] != "-" for name in ("w1", "m1", "shop_queue"))
    socket = "/run/swarmpy/swarmpy.sock"
    metrics = night.cluster.exec_on(
        VIA, "curl", "-s", "--unix-socket", socket, "http://localhost/metrics"
    ).stdout
    assert 'swarmpy_service_memory_limit_ratio{service="shop_web",stack="shop"} 0.' in metrics


async def check_dashboard(night):
    async with dashboard_process(night.cluster.socket(VIA, "SWARMPY_HOST")) as url, browser_page() as page:
        await page.goto(url)
        await go(page, "Timeline")
        await expect(page.locator("main")).to_contain_text(FIRST_CRASH)
        await (
            page.locator(".entry", has_text="shop_reports", has=page.locator(".dot.bad"))
            .get_by_text("Logs")
            .click()
        )
        await expect(page.get_by_role("log")).to_contain_text("report finished")
        await go(page, "Services", "shop_web")
        errors = region(page, "Failed requests")
        for name in ("Month", "Week", "Day", "Hour"):
            async with page.expect_response(f"**/history/{name.lower()}"):
                await page.get_by_role("button", name=name).click()
            await expect(errors.locator(".mark.bad")).to_have_count(2)
        if path := os.environ.get("SWARMPY_SCREENSHOT"):
            await page.set_viewport_size({"width": 1360, "height": 1060})
            await page.screenshot(path=path)
        bar = await errors.locator(".bar").first.bounding_box()
        await page.mouse.click(bar["x"] + bar["width"] / 2, bar["y"] + bar["height"] / 2)
        await expect(page.get_by_role("log")).to_contain_text("no tax rate")
