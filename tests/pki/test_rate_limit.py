"""Rate limiting of unauthenticated calls, in virtual time."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from swarmpy.pki.rate_limit import Rate, RateLimiter, source_key

EACH, TOTAL = Rate(burst=10, per_second=2), Rate(burst=30, per_second=20)


def test_burst_then_sustained_rate() -> None:
    limit = RateLimiter(EACH, TOTAL)
    assert [limit.admit("a", 100.0) for _ in range(10)] == [0.0] * 10
    assert limit.admit("a", 100.0) == pytest.approx(0.5)
    assert limit.admit("a", 100.25) == pytest.approx(0.25)
    assert limit.admit("a", 100.5) == 0.0
    assert limit.admit("a", 100.5) > 0
    assert limit.admit("a", 10_000.0) == 0.0


def test_one_source_cannot_starve_others() -> None:
    limit = RateLimiter(EACH, TOTAL)
    now, served = 0.0, 0
    for step in range(10_000):
        now = step / 1000
        served += limit.admit("flood", now) == 0.0
        if step % 100 == 0:
            assert limit.admit(f"honest {step}", now) == 0.0
    assert served <= 10 + 2 * now + 1


def test_total_limit_spans_sources() -> None:
    limit = RateLimiter(EACH, TOTAL, sources=100)
    served = sum(limit.admit(f"{n}", n / 1000) == 0.0 for n in range(10_000))
    assert 30 <= served <= 30 + 20 * 10 + 1
    assert len(limit) == 100


@settings(derandomize=True, max_examples=100, database=None)
@given(st.lists(st.tuples(st.sampled_from("abc"), st.floats(-1, 5)), max_size=100))
def test_retry_after_wait_succeeds_and_limit_holds(calls: list[tuple[str, float]]) -> None:
    limit = RateLimiter(EACH, TOTAL)
    now, latest, served = 0.0, 0.0, dict.fromkeys("abc", 0)
    for source, step in calls:
        now += step
        latest = max(latest, now)
        wait = limit.admit(source, now)
        served[source] += wait == 0.0
        assert wait >= 0.0
        if wait:
            now += wait
            latest = max(latest, now)
            # Only the total limit can reject it again, and there has been no other call since.
            again = limit.admit(source, now)
            assert again == 0.0 or again < wait + 1
            served[source] += again == 0.0
    # A clock that goes backwards must not mint tokens: only forward steps add any.
    forwards = latest + sum(max(0.0, -step) for _, step in calls)
    assert all(count <= 10 + 2 * forwards + 1 for count in served.values())


@pytest.mark.parametrize(
    ("host", "source"),
    [
        ("10.0.0.1", "10.0.0.1"),
        ("::ffff:10.0.0.1", "10.0.0.1"),
        ("2001:db8:1:2:3::4", "2001:db8:1:2::/64"),
        ("fe80::1%eth0", "fe80::/64"),
        ("", ""),
        ("a name", "a name"),
    ],
)
def test_source_key(host: str, source: str) -> None:
    assert source_key(host) == source
