"""Order of the tests, their distribution over pytest-xdist workers, and their timeouts."""

import os
from collections import Counter
from collections.abc import Generator
from pathlib import Path

import pytest
from xdist.remote import Producer
from xdist.scheduler import LoadFileScheduling

from swarmpy.lab.processes import timeout_scale

LAB_TIMEOUT_FACTOR = 4
"""A lab test's timeout only has to end a hang, so it allows for a slow machine."""


INDEPENDENT = ("tests/sim/", "tests/fuzz/")
"""Long tests without shared fixtures, which are handed to the workers one by one."""


class FileScheduling(LoadFileScheduling):
    """Keeps a file's tests on one worker, so that a module's fixture (a booted kernel, say) is set up once.

    `--dist loadgroup` could express this, but pytest-xdist 3.8 loses the groups under pytest 9.2.
    """

    def _split_scope(self, nodeid: str) -> str:
        return nodeid if nodeid.startswith(INDEPENDENT) else super()._split_scope(nodeid)


def pytest_xdist_make_scheduler(config: pytest.Config, log: Producer) -> FileScheduling:
    config.option.loadscopereorder = False  # keep the order below
    return FileScheduling(config, log)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> Generator[None]:
    """Tests that boot a kernel take longest, so they start first. Real Engines come last, destructive cases at the end.

    Among the lab's files, those with the longest timeouts start first, so that the workers finish together.
    """
    yield  # pytest-randomly shuffles here
    allowed = Counter[Path]()
    for item in items:
        marker = item.get_closest_marker("timeout")
        if marker is not None and _has(item, "lab"):
            allowed[item.path] += marker.args[0]
    items.sort(
        key=lambda item: (not _boots(item), _has(item, "lab"), _has(item, "destructive"), -allowed[item.path])
    )
    for item in items:
        _scale_timeout(item)


def _boots(item: pytest.Item) -> bool:
    if os.environ.get("SWARMPY_KERNEL") == "here":
        return False  # `python -m tests.qemu` shares one kernel, and its first cases need it untouched
    return _has(item, "uml") or _has(item, "qemu")


def _has(item: pytest.Item, marker: str) -> bool:
    return item.get_closest_marker(marker) is not None


def _scale_timeout(item: pytest.Item) -> None:
    marker = item.get_closest_marker("timeout")
    factor = max(timeout_scale(), LAB_TIMEOUT_FACTOR if _has(item, "lab") else 1)
    if marker is not None and factor > 1:
        item.add_marker(pytest.mark.timeout(marker.args[0] * factor), append=False)
