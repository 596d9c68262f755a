"""The coarse state of a node's disks, and how the scheduler reacts to it."""

import random

import pytest

from swarmpy.features.disks.plan import pressure
from swarmpy.model.disks import FILLING, FULL, INODES, DiskPressure
from swarmpy.model.streams.disks import ENGINE, STATE, DiskUsage
from swarmpy.plan.diagnostics.explain import explain
from tests.plan.harness import GIB, PlanHarness, make_node, spec

NEARLY_FULL = DiskPressure(FULL, "/var/lib/docker")


def disk(percent: int, inodes: int = 0, owner: str = ENGINE) -> DiskUsage:
    return DiskUsage(
        owner=owner, path=f"/{owner}", used_bytes=percent, free_bytes=100 - percent,
        used_inodes=inodes, free_inodes=inodes and 100 - inodes,
    )  # fmt: skip


def test_each_level_ends_lower_than_it_begins() -> None:
    state, levels = None, []
    for percent in (84, 85, 80, 94, 95, 92, 91, 94, 79, 84):
        state = pressure.assess([disk(percent)], 85, state)
        levels.append(state and state.level)
    assert levels == [None, FILLING, FILLING, FILLING, FULL, FULL, FILLING, FILLING, None, None]


@pytest.mark.parametrize("around", [80, 85, 92, 95])
def test_figures_that_waver_cause_at_most_one_write(around: int) -> None:
    rng, state, states = random.Random(around), None, []
    for _ in range(500):
        disks = [disk(around + rng.randint(-1, 1), owner=owner) for owner in (ENGINE, STATE)]
        states.append(state := pressure.assess(disks, 85, state))
    assert sum(map(lambda old, new: old != new, states, states[1:], strict=False)) <= 1


def test_inodes_count_and_only_the_engines_disks_are_cleaned() -> None:
    disks = [disk(10), disk(10, inodes=96, owner=STATE)]
    assert pressure.assess(disks, 0, None) == DiskPressure(FULL, "/swarmpy", INODES)
    assert pressure.engine_percent(disks) == 10


def test_a_nodes_report_is_bounded() -> None:
    assert DiskPressure("?", "\x1b" + "a" * 999, "?").sanitized() == DiskPressure(FILLING, "a" * 199)


@pytest.mark.parametrize("preferences", [[], [{"Spread": {"SpreadDescriptor": "node.labels.zone"}}]])
def test_a_nearly_full_node_gets_only_what_fits_nowhere_else(preferences: list) -> None:
    stage = PlanHarness(make_node("full", labels={"zone": "a"}, disk=NEARLY_FULL), make_node("ok"))
    template = {
        "Resources": {"Reservations": {"MemoryBytes": 2 * GIB}},
        "Placement": {"Preferences": preferences},
    }
    assert stage.tasks_per_node(stage.create(spec("large", 5, template=template))) == {"ok": 4, "full": 1}
    assert stage.tasks_per_node(stage.create(spec("small", 3))) == {"ok": 3}
    assert stage.tasks_per_node(stage.create(spec("global", None))) == {"ok": 1, "full": 1}
    assert "nearly full, so it gets only" in explain(stage.state, "small").nodes[0].reasons[0]

    stage.set_node("full", about={"disk": DiskPressure(FILLING, "/")})
    assert stage.tasks_per_node(stage.create(spec("later", 2))) == {"ok": 1, "full": 1}
    stage.set_node("ok", about={"disk": NEARLY_FULL})
    assert stage.tasks_per_node(stage.create(spec("last", 2))) == {"full": 2}
