"""The dashboard in Chromium, connected with a user's token."""

import pytest
from playwright.async_api import expect

from swarmpy.model.labels import NAMESPACE_LABEL
from tests.features.users.conftest import USERS, Remote, remote
from tests.web.browser import act, browser_page, dashboard_process, go, region, row
from tests.web.routed_services import add_routes

__all__ = ["remote"]
pytestmark = [pytest.mark.browser, pytest.mark.slow, pytest.mark.full]


async def test_only_permitted_actions_are_offered(remote: Remote, monkeypatch: pytest.MonkeyPatch) -> None:
    rig = remote.rig
    monkeypatch.setenv("SWARMPY_TOKEN", await remote.user("ann", "deployer", Stacks=["shop"]))
    key = await rig.create(Name="shop_web", Labels={NAMESPACE_LABEL: "shop"})
    await rig.create(Name="bank_web", Labels={NAMESPACE_LABEL: "bank"})
    async with dashboard_process(remote.host) as url, browser_page() as page:
        buttons = page.locator(".page-header button")
        await page.goto(url)
        await go(page, "Nodes", "host2")
        await expect(buttons).to_have_count(0)
        await go(page, "Services")
        await expect(row(page, "shop_web")).to_have_count(1)
        await expect(row(page, "bank_web")).to_have_count(0)
        await go(page, "Services", "shop_web")
        await act(page, "Scale", replicas=3)
        assert rig.control.current.services[key].view.replicas == 3

        await rig.call("POST", f"{USERS}/ann", {"Role": "viewer"})
        await expect(page.locator("footer")).to_contain_text("ann (viewer)")
        await expect(buttons).to_have_count(0)
        await rig.call("DELETE", f"{USERS}/ann")
        await expect(page.get_by_role("alert")).to_contain_text("its user was removed")


@pytest.mark.parametrize("role", ["viewer", "deployer"])
async def test_users_see_their_routes_and_no_snapshots(remote: Remote, monkeypatch, role: str) -> None:
    monkeypatch.setenv("SWARMPY_TOKEN", await remote.user("ann", role, Stacks=["shop"]))
    await add_routes(remote.rig, "shop_web", "shop.test,port=80", stack="shop")
    await add_routes(remote.rig, "bank_web", "bank.test,port=80", stack="bank")
    async with dashboard_process(remote.host) as url, browser_page() as page:
        refused = []
        page.on("response", lambda reply: reply.status == 403 and refused.append(reply.url))
        await page.goto(url)
        await go(page, "Routes")
        await expect(region(page, "Certificates").locator("tbody strong")).to_have_text(["shop.test"])
        assert "bank" not in await page.content()
        await expect(page.get_by_role("link", name="Snapshots")).to_have_count(0)
        assert not refused
        await page.keyboard.type("gb")
        await expect(page.locator("main")).to_contain_text("needs the role admin")
