"""What a change costs as the cluster grows. The limits are a little above the present ratios."""

import pytest

from tests.node.change_cost import LEADER, WORKER, update_cost
from tests.sim.selection import sample

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("sites", sample([60, 160], 60))
def test_replacing_a_routed_task_beside_many_sites(sites):
    few, many = (update_cost(nodes=3, replicas=1, other_sites=count) for count in (10, sites))
    assert many.sent < 1.1 * few.sent
    assert many.send_passes < 1.2 * few.send_passes
    assert many.of(LEADER) < 1.3 * few.of(LEADER)
    assert many.of(WORKER) < 1.2 * few.of(WORKER)


def test_updating_a_routed_service_on_twice_the_nodes():
    few, many = (update_cost(nodes=count, replicas=count) for count in (10, 20))
    assert many.of(LEADER) < 2.5 * few.of(LEADER)
    assert many.of(WORKER) < 1.3 * few.of(WORKER)
    assert many.send_passes < 400
    assert many.sent < 2.8 * few.sent
