"""The declared routes: none hides another, and their audit phrases are documented."""

from itertools import combinations

from swarmpy.api.router import Route
from tests.api.conftest import Rig
from tests.conventions import ROOT


def overlap(one: Route, other: Route) -> bool:
    first = one.path.split("/")
    second = other.path.split("/")
    if one.method != other.method or len(first) != len(second):
        return False
    return all(a == b or "{" in a + b for a, b in zip(first, second, strict=True))


async def test_the_order_of_handlers_decides_nothing(rig: Rig) -> None:
    """The relay's `inspect` comes before that of the local Engine, which the read-only API uses."""
    pairs = [pair for pair in combinations(rig.server.routes.all, 2) if overlap(*pair)]
    assert [(one.path, other.path) for one, other in pairs] == [("/containers/{id}/json",) * 2]


async def test_every_phrase_is_documented(rig: Rig) -> None:
    reference = (ROOT / "docs/reference/audit-log.md").read_text()
    phrases = {phrase for route in rig.server.routes.all for phrase in route.phrases}
    assert "stack deploy started" in phrases
    assert [phrase for phrase in phrases if f"`{phrase}`" not in reference] == []
