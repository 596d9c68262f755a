"""Keeps the imported modules and the collected tests out of garbage collections.

Every simulation ends with a full collection, which would otherwise examine all of them.
"""

import gc

import pytest


@pytest.fixture(scope="module", autouse=True)
def earlier_objects_frozen() -> None:
    gc.collect()
    gc.freeze()
