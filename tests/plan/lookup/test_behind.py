"""Which services are behind a route."""

from swarmpy.model.labels import NAMESPACE_LABEL, ROUTES_LABEL, dependencies
from swarmpy.plan.lookup.behind import routed_in_front, services_behind
from swarmpy.plan.types import EMPTY_PLAN
from tests.plan.harness import PlanHarness, spec

ROUTE = {ROUTES_LABEL: "shop.test,port=80"}
AFTER, NEEDS = dependencies.ORDER_LABEL, dependencies.LABEL


def pairs(**services):
    """Return each routed service with one behind it, and check that both queries agree."""
    harness = PlanHarness(planner=lambda now, state: EMPTY_PLAN)
    for name, labels in services.items():
        harness.create(spec(name, Labels={NAMESPACE_LABEL: "shop"} | labels))
    state = harness.state
    down = {(one.name, other.name) for one in state.services for other in services_behind(state, one)}
    up = {(other.name, one.name) for one in state.services for other in routed_in_front(state, one)}
    assert down == up
    return down


def test_both_labels_count_directly_or_not():
    found = pairs(front=ROUTE | {AFTER: "app,gone"}, App={NEEDS: "db:healthy"}, db={}, worker={AFTER: "db"})
    assert found == {("front", "App"), ("front", "db")}


def test_a_service_is_not_behind_itself_in_a_cycle():
    assert pairs(front=ROUTE | {AFTER: "app"}, app={AFTER: "front"}) == {("front", "app")}


def test_another_stack_is_not_behind_the_route():
    assert not pairs(front=ROUTE | {AFTER: "db"}, db={NAMESPACE_LABEL: "other"})


def test_nothing_is_behind_a_redirect():
    assert not pairs(front={ROUTES_LABEL: "a.test,redirect=https://b.test", AFTER: "db"}, db={})
