"""The commands, flags, routes, labels and metrics of each release since 0.3.0 still exist."""

from pathlib import Path

import pytest

from tests.api.conftest import rig
from tests.upgrade.interfaces import interfaces
from tests.upgrade.release import since

__all__ = ["rig"]


@pytest.mark.parametrize("version", since("0.3.0"))
async def test_everything_that_a_release_offered_is_still_offered(rig, version):
    offered = interfaces((route.method, route.path) for route in rig.server.routes.all)
    missing = []
    for line in Path(__file__).with_name(f"interfaces-{version}.txt").read_text().splitlines():
        subject, _, words = line.partition(":")
        if subject in offered:
            present = " ".join(offered[subject]).split()  # an alias may have two words
            missing += (f"{subject}: {word}" for word in words.split() if word not in present)
        else:
            missing.append(subject)
    assert missing == []
