"""Shared fixtures for planner tests."""

import pytest

from swarmpy.state import persistent_map


@pytest.fixture(scope="module")
def small_tables_are_large():
    """Make small tables use the same structural sharing as tables of 100,000 tasks."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(persistent_map, "MIN_SHARED_SIZE", 5)
        patch.setattr(persistent_map, "COMPACTION_RATIO", 2)
        yield
