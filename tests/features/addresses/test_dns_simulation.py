"""No set is emptied and only the cluster's records change, through leader changes and provider errors."""

import pytest

from swarmpy.features.addresses.plan import dns_sets
from swarmpy.sim.runs import run_seed
from tests.sim.selection import sweep

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", sweep(range(8)))
def test_seed(seed):
    outcome = run_seed("dns", seed)
    assert outcome.violation is None, f"swarmpy sim --world dns --seed {seed}"
    assert outcome.faults


@pytest.mark.full
def test_the_scenario_notices_records_that_were_added_before_they_were_owned(monkeypatch):
    monkeypatch.setattr(dns_sets, "_claimed", lambda _now, records, *_: records)
    violations = (run_seed("dns", seed).violation for seed in range(8))
    assert "leads to" in str(next(filter(None, violations), None))
