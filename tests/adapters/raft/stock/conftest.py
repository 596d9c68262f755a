"""Fixtures for the two implementations. Only `stock` may unpickle, and its clock is patched."""

from __future__ import annotations

import asyncio
import warnings
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pysyncobj.syncobj
import pytest

from tests.adapters.raft.stock.harness import World
from tests.adapters.raft.stock.ours import OurCast
from tests.adapters.raft.stock.stock import StockCast, patches

Stage = Callable[..., World]
"""Creates a cluster from the initial members' names and options."""


@pytest.fixture
def stock(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, pickle_allowed: None) -> Iterator[Stage]:
    for name, value in patches().items():
        monkeypatch.setattr(pysyncobj.syncobj, name, value)
    made: list[World] = []

    def stage(founders: str, **knobs: Any) -> World:
        made.append(World(StockCast(), tmp_path, founders, **knobs))
        return made[-1]

    with warnings.catch_warnings():
        # pysyncobj never closes its term and vote file.
        warnings.simplefilter("ignore", ResourceWarning)
        yield stage
        for state in made:
            state.close()


@pytest.fixture
def ours(tmp_path: Path) -> Iterator[Stage]:
    loop = asyncio.new_event_loop()
    yield lambda founders, **knobs: World(OurCast(), tmp_path, founders, loop=loop, **knobs)
    loop.close()
