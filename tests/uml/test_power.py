"""A power cut loses no acknowledged entry. Without fdatasync it does, which shows that the test can fail."""

import pytest

from tests.uml.power import cuts

pytestmark = [pytest.mark.full, pytest.mark.uml, pytest.mark.timeout(400)]


def test_power_cuts_lose_no_acknowledged_entries() -> None:
    result = cuts(5, seed=7)
    assert result["acked"] > 200
    assert result["opened"] >= 5


def test_entries_are_lost_without_fdatasync() -> None:
    with pytest.raises(AssertionError, match="lost: "):
        cuts(3, seed=7, unsynced=True)
