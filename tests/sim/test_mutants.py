"""Every planted bug is caught within its number of seeds; without bugs the same seeds are clean."""

import re

import pytest

from swarmpy.sim.mutants.base import Bug
from swarmpy.sim.mutants.cluster import ALL_BUGS as BUGS
from swarmpy.sim.runs import run_seed
from tests.sim.command import BROKEN, simulate
from tests.sim.selection import CAMPAIGN, span

SAMPLE = ("no-fsync", "stale-read", "no-drain", "updates-at-once")
"""What `make test` plants: one bug each in storage, consensus, networking and updates."""


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    "bug",
    [
        *(pytest.param(BUGS[name], id=name) for name in SAMPLE),
        *(pytest.param(bug, id=name, marks=CAMPAIGN) for name, bug in BUGS.items() if name not in SAMPLE),
    ],
)
@pytest.mark.slow
def test_planted_bugs_are_caught(bug: Bug) -> None:
    seeds = range(bug.first_seed, bug.first_seed + bug.max_seeds)
    options = ["--world", bug.scenario, "--seeds", span(seeds), "--bug", bug.name, "--first"]
    if bug.faults is not None:
        options += ["--faults", ",".join(bug.faults)]
    output = simulate(*options, expect=BROKEN)
    caught = re.search(r"^seed (\d+): BROKEN ", output, re.MULTILINE)
    assert caught, f"not caught in {bug.max_seeds} seeds:\n{output}"
    assert not re.search("AttributeError|NameError|TypeError", output), (
        f"the mutant is out of date:\n{output}"
    )
    if bug.faults is not None or bug.scenario == "cluster":  # the suite has other faults or features
        without = run_seed(bug.scenario, int(caught[1]), faults=bug.faults, features=bug.features)
        assert without.violation is None, f"seed {caught[1]} is broken without it, too: {without.violation}"
