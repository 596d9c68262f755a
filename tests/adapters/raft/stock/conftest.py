"""Fixtures for the two implementations. Only `stock` may unpickle, and its clock is patched."""

import asyncio
import warnings
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pysyncobj.syncobj
import pytest

from tests.adapters.raft.stock.harness import ScriptedCluster
from tests.adapters.raft.stock.ours import OurImplementation
from tests.adapters.raft.stock.stock import StockImplementation, patches

ClusterFactory = Callable[..., ScriptedCluster]
"""Creates a cluster from the initial members' names and options."""


@pytest.fixture
def stock(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, pickle_allowed: None) -> Iterator[ClusterFactory]:
    for name, value in patches().items():
        monkeypatch.setattr(pysyncobj.syncobj, name, value)
    made: list[ScriptedCluster] = []

    def stage(founders: str, **knobs: Any) -> ScriptedCluster:
        made.append(ScriptedCluster(StockImplementation(), tmp_path, founders, **knobs))
        return made[-1]

    with warnings.catch_warnings():
        # pysyncobj never closes its term and vote file.
        warnings.simplefilter("ignore", ResourceWarning)
        yield stage
        for state in made:
            state.close()


@pytest.fixture
def ours(tmp_path: Path) -> Iterator[ClusterFactory]:
    loop = asyncio.new_event_loop()
    yield lambda founders, **knobs: ScriptedCluster(
        OurImplementation(), tmp_path, founders, loop=loop, **knobs
    )
    loop.close()
