"""A canary's share on every way to a service, and the figures of its requests."""

import re

import pytest
from playwright.async_api import expect

from tests.e2e.cluster import WEB_1, WEB_2, Cluster, wait_until
from tests.e2e.monitoring import scrape_all
from tests.e2e.route_requests import ROUTE, wait_served
from tests.e2e.task_commands import inside, request_loop
from tests.monitoring import values
from tests.web.browser import act, browser_page, dashboard_process, go, region, row

pytestmark = [pytest.mark.lab, pytest.mark.browser, pytest.mark.full, pytest.mark.timeout(300)]


async def test_the_share_applies_to_routes_ports_and_vips_and_is_reported(cluster: Cluster) -> None:
    def curl(port: int, count: int, *options: str) -> str:
        url = f"http://{cluster.lab.node('w1').address}:{port}/?n=[1-{count}]"
        headers = ("-H", "Host: shop.test", "-H", "Connection: close")
        return cluster.exec_on(
            "c1", "curl", "-s", "--noproxy", "*", "-m", "30", *headers, *options, url
        ).stdout

    def new_answers() -> list[int]:
        """Of 100 requests through the route, and 20 each through the published port and the VIP."""
        answers = curl(80, 100), curl(8080, 20), inside(cluster, "client", *request_loop(20, "shop"))
        assert [text.count("version=") for text in answers] == [100, 20, 20]
        return [text.count("version=2") for text in answers]

    def counted() -> float:
        return sum(values(scrape_all(cluster), "swarmpy_service_requests_total", version="canary"))

    cluster.docker("network", "create", "-d", "overlay", "front")
    cluster.create("client", "--network", "front", image="registry:5000/sleeper")
    options = ["--network", "front", "--route", ROUTE, "-p", "8080:80", "--update-monitor", "1s"]
    cluster.swarmpy("service", "create", "--name", "shop", *options, "--canary", "0%,25%", WEB_1)
    cluster.wait_running("client", 1)
    wait_served(cluster, "w1")
    cluster.swarmpy("service", "update", "--image", WEB_2, "shop")
    wait_until(lambda: "version=2" in curl(80, 1, "-H", "Swarmpy-Canary: always"), 30, "a preview is served")
    assert (new_answers(), counted()) == ([0, 0, 0], 1)

    async with dashboard_process(cluster.socket("m2", "SWARMPY_HOST")) as url, browser_page() as page:
        await page.goto(url)
        await go(page, "Services", "shop")
        await expect(region(page, "Requests")).to_be_visible()
        await act(page, "Next step")
        await expect(region(page, "Canary").locator(".figure strong")).to_have_text("25%")
        wait_until(lambda: new_answers() == [25, 5, 5], 60, "the canary has its share")
        assert (
            len(
                set(
                    re.findall(r"10\.\d+\.\d+\.\d+(?!:)", inside(cluster, "client", "nslookup", "tasks.shop"))
                )
            )
            == 1
        )
        assert counted() >= 26
        curl(80, 100)
        await expect(region(page, "Latency (p95)").locator(".figure")).to_contain_text("ms")
        await expect(row(page, "Canary")).to_contain_text("0 (0%)")
        await act(page, "Abort")
        await expect(region(page, "Last canary")).to_contain_text("Aborted")
    wait_until(lambda: new_answers() == [0, 0, 0], 30, "the canary gets nothing")
