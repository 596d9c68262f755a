"""The totals of the proxy's counters. tests/contracts/test_routes.py covers restarts."""

from swarmpy.features.routes.adapter.proxy.counters import RequestTotals
from tests.traffic import counts


def test_a_counter_that_wraps_keeps_growing_and_a_removed_service_is_forgotten(tmp_path):
    (tmp_path / "counters").write_bytes(b"damaged")
    totals = RequestTotals(tmp_path)
    totals.record(7, {"web:1": counts(2**32 - 1), "old:1": counts(1)}, {"web:1": 3})
    totals.record(7, {"web:1": counts(2)}, {"web:1": 4})
    assert totals.services["web"].abandoned == 4
    assert {name: sum(one.stable.latency) for name, one in totals.services.items()} == {"web": 2**32 + 2}
