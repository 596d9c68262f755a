"""What a release costs as its stack grows. The limits are a little above the present ratios."""

import pytest

from tests.node.change_cost import LEADER, WORKER
from tests.node.stack_cost import release_cost

pytestmark = pytest.mark.slow
SEARCHES = "features/stacks/streams.py:with_layer_databases.<locals>.search"


def test_a_new_image_for_twice_the_services():
    few, many = release_cost(10), release_cost(20)
    assert many.sent < 2.0 * few.sent
    assert many.of(LEADER) < 2.1 * few.of(LEADER)
    assert many.of(WORKER) < 2.4 * few.of(WORKER)
    assert 0 < many.calls[LEADER][SEARCHES] < 1.3 * few.calls[LEADER][SEARCHES]
