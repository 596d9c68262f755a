"""One Chromium for all tests of a module, each of which has its own page and its own API server.

A browser belongs to an event loop, so the tests run on the module's loop. A module imports the three fixtures and
sets `pytestmark = MARKS`.
"""

from collections.abc import AsyncIterator

import pytest
import pytest_asyncio
from playwright.async_api import Browser, Page

from tests.api.conftest import Rig, running_rig
from tests.web.browser import launched, new_page

MARKS = [pytest.mark.browser, pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def browser() -> AsyncIterator[Browser]:
    async with launched() as made:
        yield made


@pytest_asyncio.fixture(loop_scope="module")
async def page(browser: Browser) -> AsyncIterator[Page]:
    async with new_page(browser) as made:
        yield made


@pytest_asyncio.fixture(loop_scope="module")
async def rig(request: pytest.FixtureRequest) -> AsyncIterator[Rig]:
    async with running_rig(request) as made:
        yield made
