"""Order of the tests, their distribution over pytest-xdist workers, and their timeouts."""

from __future__ import annotations

from collections.abc import Generator

import pytest

from swarmpy.lab.processes import patience

LAB_TIMEOUT_FACTOR = 4
"""A lab test's timeout is only meant to end a hang, so it leaves room for a machine that slows down."""


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> Generator[None]:
    for item in items:
        _group_by_module_fixture(item)
        _scale_timeout(item)
    yield  # pytest-randomly shuffles here
    items.sort(key=lambda item: (_has(item, "lab"), _has(item, "destructive")))


def _has(item: pytest.Item, marker: str) -> bool:
    return item.get_closest_marker(marker) is not None


def _group_by_module_fixture(item: pytest.Item) -> None:
    """Keep tests that share a module's fixture (a booted kernel, say) on one worker, so that it is set up once."""
    definitions = item._fixtureinfo.name2fixturedefs.values()
    if any(overrides[-1].scope == "module" for overrides in definitions):
        item.add_marker(pytest.mark.xdist_group(item.path.stem))


def _scale_timeout(item: pytest.Item) -> None:
    marker = item.get_closest_marker("timeout")
    factor = max(patience(), LAB_TIMEOUT_FACTOR if _has(item, "lab") else 1)
    if marker is not None and factor > 1:
        item.add_marker(pytest.mark.timeout(marker.args[0] * factor), append=False)
