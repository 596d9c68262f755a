"""How long Chromium keeps a session of the dashboard's real web server, and what renews it."""

import asyncio
import ssl
from contextlib import asynccontextmanager, suppress

import pytest
from playwright.async_api import expect

from swarmpy.plan.problem_types import MINUTE
from tests.api.conftest import rig
from tests.features.dashboard.hosted import hosted
from tests.web.browser import browser_page

__all__ = ["hosted", "rig"]
pytestmark = [pytest.mark.browser, pytest.mark.slow, pytest.mark.full]


async def _copy(reader, writer):
    with suppress(OSError):
        while data := await reader.read(1 << 16):
            writer.write(data)
    writer.close()


@asynccontextmanager
async def with_tls(hosted, folder):
    """Yield the origin of a TLS relay to the web server, since a page signs in only over HTTPS."""

    async def relay(reader, writer):
        server_reader, server_writer = await asyncio.open_unix_connection(path)
        await asyncio.gather(_copy(reader, server_writer), _copy(server_reader, writer))

    path = hosted.rig.socket.parent / "dashboard/web.sock"
    key, certificate = folder / "key.pem", folder / "certificate.pem"
    flags = ("-newkey", "rsa:2048", "-nodes", "-subj", "/CN=test", "-keyout", key, "-out", certificate)
    assert await (await asyncio.create_subprocess_exec("openssl", "req", "-x509", *flags)).wait() == 0
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    server = await asyncio.start_server(relay, "127.0.0.1", 0, ssl=context)
    try:
        yield f"https://127.0.0.1:{server.sockets[0].getsockname()[1]}"
    finally:
        server.close()


async def opened(context, origin, heading):
    page = await context.new_page()
    await page.goto(origin)
    await expect(page.locator("h1")).to_have_text(heading)
    return page


async def signed_in(context, origin, token, *, stays=False):
    page = await opened(context, origin, "Sign in")
    await page.get_by_label("Token").fill(token)
    await page.get_by_label("Stay signed in").set_checked(stays)
    await page.get_by_role("button", name="Sign in").click()
    await expect(page.locator("h1")).to_have_text("Overview")
    return page


async def test_a_session_ends_with_its_tabs_and_is_renewed_by_input(hosted, tmp_path):
    token = await hosted.user(role="admin")
    async with (
        with_tls(hosted, tmp_path) as origin,
        browser_page(origin=origin, ignore_https_errors=True) as blank,
    ):
        context = blank.context
        first = await signed_in(context, origin, token)
        second = await opened(context, origin, "Overview")
        await first.close()
        await second.close()
        assert "swarmpy.token" not in str(await context.storage_state())

        await (await signed_in(context, origin, token, stays=True)).close()
        page = await opened(context, origin, "Overview")
        hosted.rig.clock.time += 50 * MINUTE
        async with page.expect_response("**/api/renew"):
            await page.keyboard.press("Shift")
        hosted.rig.clock.time += 50 * MINUTE
        await page.reload()
        await expect(page.locator("h1")).to_have_text("Overview")
        hosted.rig.clock.time += 11 * MINUTE
        await expect(page.locator("h1")).to_have_text("Sign in")
