"""Fixture for a lab with two Engines and no cluster."""

import os
from collections.abc import Iterator

import pytest

from swarmpy.lab import lab as labs
from swarmpy.lab.layout import Lab


@pytest.fixture(scope="session")
def pair() -> Iterator[Lab]:
    name = f"pair-{os.getpid()}"
    lab = labs.up(name, print, managers=1, workers=1, with_cluster=False, owned=True)
    try:
        yield lab
    finally:
        labs.down(name, print)
