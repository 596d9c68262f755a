"""The `swarmpy dashboard` process, and headless Chromium to look at it."""

import asyncio
import os
import shutil
import signal
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from playwright.async_api import Browser, Locator, Page, async_playwright, expect

from swarmpy.lab.processes import timeout_scale

CHROMIUM_FLAGS = [
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--disable-quic",
    "--no-first-run",
]
SECTIONS = (
    "Overview",
    "Nodes",
    "Stacks",
    "Services",
    "Routes",
    "Networks",
    "Volumes",
    "Snapshots",
    "Secrets",
    "Timeline",
    "Events",
    "Doctor",
)
HOSTILE = '"><img src=x onerror=alert(1)>/\x1b[2J\x07\u202e'
ESCAPED = '"><img src=x onerror=alert(1)>/\\x1b[2J\\x07\\u202e'


@asynccontextmanager
async def dashboard_process(host: str, *flags: str) -> AsyncIterator[str]:
    """Run the command and yield its URL. It must stop cleanly on Ctrl-C, having printed nothing else."""
    pipe = asyncio.subprocess.PIPE
    command = [sys.executable, "-m", "swarmpy", "-H", host, "dashboard", *flags]
    process = await asyncio.create_subprocess_exec(*command, stdout=pipe, stderr=pipe)
    try:
        url = (await process.stdout.readline()).decode().strip()
        assert url, await process.stderr.read()
        yield url
    finally:
        if process.returncode is None:
            process.send_signal(signal.SIGINT)
        out, err = await process.communicate()
        print(err.decode(), file=sys.stderr)
    assert (process.returncode, out, len(err.splitlines())) == (0, b"", 1)


@asynccontextmanager
async def launched(program: str | None = None) -> AsyncIterator[Browser]:
    async with async_playwright() as playwright:
        browser = await playwright.chromium.launch(
            executable_path=program or shutil.which("chromium"), args=CHROMIUM_FLAGS
        )
        async with browser:
            yield browser


@asynccontextmanager
async def new_page(
    browser: Browser, *, origin: str = "http://127.0.0.1:", **options: Any
) -> AsyncIterator[Page]:
    """Yield a blank page that shares no storage with another.

    Script errors, CSP violations and requests to other origins fail the test.
    """
    faults: list[str] = []
    timeout = 45_000 * timeout_scale()
    expect.set_options(timeout=timeout)
    context = await browser.new_context(**{"viewport": {"width": 1360, "height": 860}, **options})
    context.set_default_timeout(timeout)
    context.on("weberror", lambda error: faults.append(str(error.error.stack)))
    context.on("console", lambda line: "Content Security Policy" in line.text and faults.append(line.text))
    context.on(
        "request", lambda sent: sent.url.removeprefix("blob:").startswith(origin) or faults.append(sent.url)
    )
    try:
        yield await context.new_page()
    finally:
        print(*faults, sep="\n", file=sys.stderr)
        await context.close()
    assert not faults


@asynccontextmanager
async def browser_page(*, program: str | None = None, **options: Any) -> AsyncIterator[Page]:
    """Yield a `new_page` in a browser of its own."""
    async with launched(program) as browser, new_page(browser, **options) as page:
        yield page


def region(page: Page, name: str) -> Locator:
    return page.get_by_role("region", name=name, exact=True)


def row(page: Page, text: str) -> Locator:
    """Return the table rows that have a cell with exactly this text."""
    return page.locator("tbody tr").filter(has=page.get_by_text(text, exact=True))


async def go(page: Page, section: str, item: str = "") -> None:
    """Open a section from the sidebar, and optionally one of its items."""
    await page.get_by_role("navigation", name="Sections").get_by_role("link", name=section).click()
    await expect(page.locator("h1")).to_contain_text(section)
    if item:
        await page.locator("main").get_by_role("link", name=item, exact=True).first.click()
        await expect(page.locator("h1")).to_have_text(item)


async def open_tab(page: Page, name: str) -> None:
    await page.get_by_role("navigation", name="Service").get_by_role("link", name=name).click()


async def act(page: Page, verb: str, *, shows: str = "", replicas: int | None = None) -> None:
    """Press an action's button, check that its dialog shows some text, and confirm."""
    await page.locator("main").get_by_role("button", name=verb, exact=True).click()
    dialog = page.get_by_role("dialog")
    await expect(dialog).to_contain_text(shows or verb)
    if replicas is not None:
        await dialog.get_by_label("Replicas").fill(str(replicas))
    await dialog.get_by_role("button", name=verb).click()
    await expect(dialog).to_have_count(0)


_CUT_OFF = """() => {
  const texts = [...document.querySelectorAll("body :is(a, button, input, td, p, code, h1, h2)")];
  const isCut = (element) => {
    const { left, right, width } = element.getBoundingClientRect();
    const frame = (element.closest(".card, dialog") ?? document.documentElement).getBoundingClientRect();
    return width > 0 && !element.closest(".scroll:not(:has(.listing))") && (left < frame.left - 1 || right > frame.right + 1);
  };
  const cut = texts.filter(isCut).map((element) => element.textContent);
  return document.documentElement.scrollWidth > innerWidth ? ["the page", ...cut] : cut;
}"""
_WITHOUT_KEYBOARD = """() => [...document.querySelectorAll("a[href], button:enabled, input")]
  .filter((control) => control.checkVisibility() && control.tabIndex < 0 && !control.matches(".mark"))
  .filter((control) => !control.parentElement.matches("[data-arrows]:has(> [tabindex='0'])"))
  .map((control) => control.outerHTML)"""


async def fits_the_screen(page: Page) -> bool:
    """Fail if a control or a text lies outside its card or the screen, or is out of the keyboard's reach."""
    for check in (_CUT_OFF, _WITHOUT_KEYBOARD):
        assert not (found := await page.evaluate(check)), found
    return True


async def look(page: Page, name: str) -> None:
    """Check the page on a phone and on a desktop. $SWARMPY_SCREENSHOTS names a folder for pictures of it."""
    await expect(page.locator(".loading")).to_have_count(0)
    size = page.viewport_size
    for width in (375, 1360):
        await page.set_viewport_size({"width": width, "height": 860})
        if folder := os.environ.get("SWARMPY_SCREENSHOTS"):
            await page.screenshot(path=f"{folder}/{name}-{width}.png", full_page=True)
        assert await fits_the_screen(page)
    await page.set_viewport_size(size)


async def try_every_button(page: Page) -> set[str]:
    """Press each button of the page without confirming anything, and return their labels.

    Neither the page nor a dialog may then fail to load, and no dialog may begin with a refusal.
    """
    labels = set()
    dialog = page.get_by_role("dialog")
    await expect(page.locator(".loading")).to_have_count(0)
    for button in await page.locator(
        "main :is(.actions, .toolbar, header) > button:enabled"
    ).element_handles():
        labels.add(label := await button.inner_text())
        await button.click()
        await page.evaluate("new Promise(requestAnimationFrame)")
        await expect(page.locator(".loading")).to_have_count(0)
        assert not await dialog.locator(".notice.bad").all_inner_texts(), label
        assert "Cannot load this" not in await page.locator("body").inner_text(), label
        assert await fits_the_screen(page)
        if await dialog.count():
            await page.keyboard.press("Escape")
            await expect(dialog).to_have_count(0)
    assert "Cannot load this" not in await page.locator("body").inner_text()
    return labels
