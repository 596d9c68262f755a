"""Fixtures for a real Engine, started once per suite and emptied after each test."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.contracts.engines import Real


@pytest.fixture(scope="module")
def real() -> Iterator[Real]:
    house = Real()
    yield house
    house.close()


@pytest.fixture
def house(real: Real) -> Iterator[Real]:
    yield real
    real.tidy()
