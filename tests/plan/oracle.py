"""The leader's incremental planner, with each plan checked against the stateless planner."""

from swarmpy.plan.pipeline import reconcile
from swarmpy.sim.checkers.invariants import check, check_transition


def checked_planner(*, invariants=False):
    """Return a planner whose plans must not depend on its cache, and must leave nothing more to plan.

    With `invariants`, they must also keep the simulator's invariants.
    """
    incremental = reconcile.Planner()
    checked = None

    def plan(now, state):
        nonlocal checked
        result = reconcile.plan(now, state)
        assert incremental.plan(now, state) == result
        after = state
        if result.changes:
            assert incremental.plan(now, state) == result, "also after an uncommitted plan"
            after = state.with_changes(result.changes, state.version + 1, now)
            assert not reconcile.plan(now, after).changes
        if invariants and after is not checked:
            assert [*check(after), *check_transition(state, after)] == []
            checked = after
        return result

    return plan
