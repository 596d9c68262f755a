"""The page of routes and certificates, in Chromium."""

import pytest
from msgspec.structs import replace
from playwright.async_api import Page, expect

from swarmpy.features.routes.plan import certificates
from swarmpy.model.commands import CreateInternalCA
from swarmpy.model.objects import InternalCA, OrderFailure
from swarmpy.model.specs import SECOND
from swarmpy.state.changes import Put
from tests.api.conftest import Rig
from tests.web.browser import ESCAPED, HOSTILE, fits_the_screen, go, region, row
from tests.web.conftest import serve
from tests.web.routed_services import add_routes
from tests.web.shared_browser import MARKS, browser, page, rig

__all__ = ["browser", "page", "rig"]
pytestmark = MARKS

DAY = 86400 * SECOND
YEAR_2100 = 4102444800 * SECOND


def store_certificate(rig: Rig, host: str, **fields: object) -> None:
    rig.control.evolve([Put(replace(certificates.needed(rig.control.current)[host], **fields))])


@pytest.mark.full
async def test_routes_show_their_tasks_and_each_host_its_certificate(rig: Rig, page: Page) -> None:
    await add_routes(rig, "shop", "shop.test,port=80;shop.test/api,port=80;plain.test,port=80,tls=off")
    await add_routes(rig, "wiki", "wiki.test,port=80,tls=internal", replicas=0)
    await rig.control.submit(CreateInternalCA(authority=InternalCA("first\nsecond\n", "PRIVATE KEY")))
    hosts = region(page, "Certificates")
    async with serve(rig) as url:
        await page.goto(url)
        await go(page, "Routes")
        await expect(row(page, "https://shop.test/api")).to_contain_text("shop2/2Failed")
        await expect(row(page, "http://plain.test")).to_contain_text("No TLS")
        await expect(row(page, "https://wiki.test")).to_contain_text("No task serves itwiki0/0Pending")
        await expect(hosts.locator("tbody strong")).to_have_text(["shop.test", "wiki.test"])
        await expect(hosts.locator("footer")).to_contain_text("swarm update --acme-agree")
        await page.get_by_role("button", name="Internal CA").click()
        await expect(page.locator(".pem div")).to_contain_text(["first", "second"])
        await page.keyboard.press("Escape")

        account = {"Email": "ops@example.test", "Directory": "https://ca.test/dir"}
        assert (await rig.call("POST", "/swarmpy/v1/acme", account))[0] == 200
        store_certificate(rig, "shop.test", chain="chain", not_before=rig.clock.now(), not_after=YEAR_2100)
        await expect(row(page, "shop.test").locator(".badge")).to_have_text("Valid")
        await expect(row(page, "shop.test")).to_contain_text("ACME2100-01-01 00:00:00 UTC")
        await expect(hosts.locator("footer")).to_contain_text("https://ca.test/dir, with the contact ops@")
        await page.get_by_role("searchbox").fill("wiki")
        await expect(page.locator("tbody strong")).to_have_text(["https://wiki.test", "wiki.test"])
        await page.get_by_role("link", name="wiki").click()
        await expect(page.locator("h1")).to_have_text("wiki")


async def test_an_error_of_the_ca_stays_text_and_fits_a_phone(rig: Rig, page: Page) -> None:
    host, now = f"{'a' * 60}.test", rig.clock.now()
    await add_routes(rig, "shop", f"{host},port=80")
    await rig.call("POST", "/swarmpy/v1/acme", {"Agreed": True, "Directory": "https://ca.test/dir"})
    failure = OrderFailure(message=HOSTILE, at=now, orders=1, blocked_until=now + DAY)
    store_certificate(rig, host, chain="chain", not_before=now - DAY, not_after=now - 1, failure=failure)
    await page.set_viewport_size({"width": 375, "height": 700})
    async with serve(rig) as url:
        await page.goto(url)
        await go(page, "Routes")
        await expect(row(page, host)).to_contain_text(f"{ESCAPED}Next attempt: ")
        await expect(row(page, host).get_by_text("Expired")).to_be_visible()
        assert await page.locator("main img").count() == 0
        assert await fits_the_screen(page)
