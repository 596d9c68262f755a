"""The operator's pause of repairs."""

from msgspec.structs import replace

from swarmpy.plan import pause
from swarmpy.state.changes import Put
from tests.plan.harness import SECOND, PlanHarness, make_node, spec


def test_a_withheld_repair_is_noted_once_and_forgotten_at_the_expiry():
    cluster = PlanHarness(make_node("a"))
    key = cluster.create(spec("web"))
    cluster.run_agents()
    until = cluster.now + 60 * SECOND
    cluster.put(Put(replace(cluster.state.cluster, repairs_paused_until=until)))
    [task] = cluster.running(key)
    repair = Put(task, "a repair")
    cluster.put(*pause.unless_paused(cluster.state, task, "it hangs", repair))
    [task] = cluster.running(key)
    assert task.withheld_repair == "it hangs"
    assert pause.unless_paused(cluster.state, task, "it still hangs", repair) == []
    assert cluster.advance(59).wake_at == until
    cluster.advance(1)
    [task] = cluster.running(key)
    assert not task.withheld_repair
    assert pause.unless_paused(cluster.state, task, "it hangs", repair) == [repair]
