"""Labs for tests that cannot use the shared cluster."""

import os
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from swarmpy.lab import lab as labs
from tests.e2e.cluster import Cluster


@pytest.fixture
def pair() -> Iterator[Cluster]:
    """One manager and one worker."""
    lab = labs.up(f"restore-{os.getpid()}", print, managers=1, workers=1, owned=True)
    try:
        yield Cluster(lab)
    finally:
        labs.down(lab.name, print)


@contextmanager
def new_lab(name, **options):
    lab = labs.up(f"{name}-{os.getpid()}", print, owned=True, **{"managers": 1} | options)
    try:
        yield Cluster(lab)
    finally:
        labs.down(lab.name, print)
