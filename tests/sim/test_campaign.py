"""The campaign of many seeds: it plays each one once, and counts what came of them."""

from __future__ import annotations

import signal
import threading

import pytest

from tests.sim import campaign as campaigns
from tests.sim.campaign import BROKEN, Campaign, Tally

pytestmark = pytest.mark.slow

SAID = """seed 7: ok  hash 0a  10.5 s virtual, 900 steps, 20 acknowledged, faults: cut-pair×2 full-disk×4
seed 8: BROKEN  hash 0b  1.5 s virtual, 100 steps, 3 acknowledged, faults: none

converges: 90 s after the last fault: no manager leads

replay: swarmpy sim --world cluster --seed 8 --transcript

"""


def test_what_players_say_is_added_up() -> None:
    tally = Tally()
    tally.add(SAID)
    assert (tally.seeds, tally.virtual, tally.acknowledged, tally.broken) == (2, 12.0, 23, ["8"])
    assert tally.faults == {"cut-pair": 2, "full-disk": 4}
    [shown] = BROKEN.findall(SAID)
    assert shown.startswith("seed 8: BROKEN")
    assert shown.endswith("--seed 8 --transcript")


def test_a_player_that_ends_early_is_not_clean() -> None:
    campaign = Campaign(0, 99, minutes=1)
    campaign.count(
        0, 49, "seed 0: ok  hash 0a  1 s virtual, 9 steps, 2 acknowledged, faults: none\nMemoryError\n"
    )
    assert campaign.tally.broken == ["0..49 ended early"]


@pytest.mark.timeout(60)
def test_what_was_played_counts_where_somebody_interrupts_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(campaigns, "STRETCH", 1)
    campaign = Campaign(0, 99, minutes=10)
    count = campaign.count

    def interrupting(first: int, last: int, said: str) -> None:
        count(first, last, said)
        if campaign.tally.seeds == 1:
            signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)

    monkeypatch.setattr(campaign, "count", interrupting)
    campaign.run()
    assert campaign.tally.broken == []
    assert 1 <= campaign.tally.seeds == campaign.reached + 1 < 20


def test_each_seed_is_played_once() -> None:
    campaign = Campaign(0, 3, minutes=10)
    campaign.run()
    assert (campaign.tally.seeds, campaign.reached, campaign.tally.broken) == (4, 3, [])
