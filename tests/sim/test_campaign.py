"""Tests of the campaign runner, which runs each seed once and totals the results."""

import signal
import threading

import pytest

from tests.sim import campaign as campaigns
from tests.sim.campaign import BROKEN, Campaign, Tally

pytestmark = pytest.mark.slow

OUTPUT = """seed 7: ok  hash 0a  10.5 s virtual, 900 steps, 20 acknowledged, faults: cut-pair×2 full-disk×4
seed 8: BROKEN  hash 0b  1.5 s virtual, 100 steps, 3 acknowledged, faults: none

converges: 90 s after the last fault: no leader

replay: swarmpy sim --world cluster --seed 8 --transcript

"""


def test_output_is_tallied() -> None:
    tally = Tally()
    tally.add(OUTPUT)
    assert (tally.seeds, tally.virtual, tally.acknowledged, tally.broken) == (2, 12.0, 23, ["8"])
    assert tally.faults == {"cut-pair": 2, "full-disk": 4}
    [shown] = BROKEN.findall(OUTPUT)
    assert shown.startswith("seed 8: BROKEN")
    assert shown.endswith("--seed 8 --transcript")


def test_early_exit_counts_as_failure() -> None:
    campaign = Campaign(0, 99, minutes=1)
    campaign.count(
        0, 49, "seed 0: ok  hash 0a  1 s virtual, 9 steps, 2 acknowledged, faults: none\nMemoryError\n"
    )
    assert campaign.tally.broken == ["0..49 ended early"]


@pytest.mark.timeout(60)
@pytest.mark.full
def test_interrupt_keeps_completed_results(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(campaigns.BATCH_SIZES, "cluster", 1)
    campaign = Campaign(0, 99, minutes=10)
    count = campaign.count

    def interrupting(first: int, last: int, output: str) -> None:
        count(first, last, output)
        if campaign.tally.seeds == 1:
            signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)

    monkeypatch.setattr(campaign, "count", interrupting)
    campaign.run()
    assert campaign.tally.broken == []
    assert 1 <= campaign.tally.seeds == campaign.reached + 1 < 20


@pytest.mark.full
def test_each_seed_runs_once() -> None:
    campaign = Campaign(0, 3, minutes=10)
    campaign.run()
    assert (campaign.tally.seeds, campaign.reached, campaign.tally.broken) == (4, 3, [])
