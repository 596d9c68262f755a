"""Keeps the imported modules and the collected tests out of garbage collections.

Every simulation ends with a full collection, which would otherwise examine all of them.
"""

import gc
from collections.abc import Generator

import pytest


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Almost all that is allocated meanwhile stays in use."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.enable()


@pytest.fixture(scope="module", autouse=True)
def earlier_objects_frozen() -> None:
    gc.collect()
    gc.freeze()
