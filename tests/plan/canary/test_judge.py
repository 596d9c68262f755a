"""The comparison of a canary with the stable version. tests/bench/canary_judge.py measures its error rates."""

import random

import pytest

from swarmpy.model.streams.traffic import Counts, Outcomes, TaskTraffic, Versions
from swarmpy.plan.canary.judge import FAIL, PASS, WAIT, Sent, judge
from tests.traffic import Version, counts, windows

CASES = {
    "no traffic": (Counts(), Counts(), WAIT),
    "too few requests": (counts(441), counts(49), WAIT),
    "healthy": (counts(450), counts(50), PASS),
    "only errors": (counts(90), counts(10, 10), FAIL),
    "one error may be chance": (counts(450), counts(50, 1), WAIT),
    "and proves to be": (counts(4500), counts(500, 1), PASS),
    "both fail": (counts(900, 900), counts(100, 100), PASS),
    "worse than a bad stable version": (counts(9000, 6300), counts(1000, 1000), FAIL),
    "certainly but not clearly more errors": (counts(10**9, 10**7), counts(10**8, 12 * 10**5), PASS),
    "errors at 100%": (Counts(), counts(50, 50), FAIL),
    "errors at 100%, after stragglers": (counts(3), counts(50, 50), FAIL),
    "healthy at 100%": (Counts(), counts(50, 1, ms=900), PASS),
    "slow": (counts(450, ms=40), counts(50, ms=200), FAIL),
    "a slow tail": (counts(9000, ms=40), counts(850, ms=40) + counts(150, ms=60_000), FAIL),
    "a slow start": (counts(180, ms=40), counts(20, ms=900), WAIT),
    "across one bucket's bound": (counts(9000, ms=99), counts(1000, ms=101), PASS),
    "slower by a few milliseconds": (counts(9000, ms=1), counts(1000, ms=20), PASS),
    "faster": (counts(9000, 90, ms=900), counts(1000, ms=20), PASS),
}


@pytest.mark.parametrize("case", CASES)
def test_outcomes(case):
    stable, canary, outcome = CASES[case]
    assert judge(Versions(stable, canary), 60).outcome == outcome


def test_reasons_give_the_figures():
    assert judge(Versions(counts(90), counts(10, 10)), 1).reason == (
        "the canary answered 10 of 10 requests (100.0%) with 5xx, the stable version 0 of 90 requests (0.0%)"
    )
    assert (
        judge(Versions(counts(90), counts(10)), 1).reason
        == "too few requests: the canary has served 10 of 50"
    )


def sent(requests, unanswered=0, waiting=0):
    return TaskTraffic(Outcomes(requests, unanswered=unanswered), waiting)


SENT = {
    "clients give up on one of two pages": (sent(900), sent(100, 50), 60, FAIL),
    "they give up on both versions": (sent(900, 90), sent(100, 12), 60, PASS),
    "patient clients are still waiting": (sent(900), sent(50, waiting=50), 60, WAIT),
    "long polls on both versions": (sent(900, waiting=450), sent(100, waiting=55), 60, PASS),
    "long polls only on the canary": (sent(900), sent(100, waiting=50), 400, PASS),
    "long polls at 100%": (sent(0), sent(100, waiting=50), 60, PASS),
}


@pytest.mark.parametrize("case", SENT)
def test_requests_without_a_response(case):
    stable, canary, age, outcome = SENT[case]
    assert judge(Versions(counts(900), counts(50)), age, Sent(stable, canary)).outcome == outcome


def test_repeated_looks_abort_no_healthy_version_and_every_bad_one():
    rng, noisy = random.Random(1), Version(errors=0.05)

    def is_aborted(canary):
        return any(
            judge(window, age).outcome == FAIL for age, window in windows(rng, noisy, canary, outages=0.02)
        )

    assert not any(is_aborted(noisy) for _ in range(20))
    assert all(is_aborted(bad) for bad in (Version(errors=0.5), Version(ms=400)) for _ in range(10))


@pytest.mark.parametrize("slow", [range(12), range(16, 17)], ids=["cold start", "pause"])
def test_a_few_slow_seconds_abort_nothing_however_many_requests_they_have(slow):
    looks = windows(random.Random(1), Version(), Version(slow=slow), rate=400, percent=50, seconds=50)
    outcomes = [judge(window, age).outcome for age, window in looks]
    assert (FAIL in outcomes, outcomes[-1]) == (False, PASS)
