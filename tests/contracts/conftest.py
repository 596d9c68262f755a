"""Fixtures for a real Engine, started once per suite and emptied after each test."""

from collections.abc import Iterator

import pytest

from tests.contracts.engines import RealHarness


@pytest.fixture(scope="module")
def real() -> Iterator[RealHarness]:
    house = RealHarness()
    yield house
    house.close()


@pytest.fixture
def house(real: RealHarness) -> Iterator[RealHarness]:
    yield real
    real.tidy()
