"""Sends readiness probes to a site whose requests fail. The probe decides whether the site is failing when
there are too few requests to judge by.

A scanner or one broken page also causes failed requests, but does not fail the probe. The results are not
stored, so a new leader counts FAILING_FOR from the start again.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from swarmpy.features.routes.plan import failures
from swarmpy.model.route_probes import passes
from swarmpy.model.specs import SECOND
from swarmpy.model.streams.route_health import Report
from swarmpy.plan.lookup.routes import cluster_routes
from swarmpy.plan.orchestrator.probes import PROBED_TASKS, ProbeOrder, proven_routes, serving_tasks
from swarmpy.state.cluster_state import ClusterState

FAILING_FOR = 60 * SECOND
"""How long the probe must fail before that is a problem."""
PAUSE = 30 * SECOND
"""How long a probe that has passed is not repeated."""
MAX_GAP = 60 * SECOND
"""The age at which a probe's result is discarded, because it says nothing about the present."""


@dataclass(frozen=True, slots=True)
class Result:
    """A probe's latest HTTP status, or 0 for no answer, and since when it has passed or failed."""

    status: int
    at: int
    since: int

    @property
    def has_passed(self) -> bool:
        """Whether the latest probe passed."""
        return passes(self.status)

    @property
    def keeps_failing(self) -> bool:
        """Whether the probes have failed for long enough to be a problem."""
        return not self.has_passed and self.at - self.since >= FAILING_FOR


class SiteProbes:
    """One leader's probes. Call `choose` after each survey, and `add` with the status that each order got."""

    def __init__(self) -> None:
        self.results: dict[str, Result | None] = {}
        """The addresses of the routes that the probe decides on, each with its result once there is one."""

    def choose(self, now: int, state: ClusterState, reports: Mapping[str, Report]) -> dict[str, ProbeOrder]:
        """Return the probes that are due, by route address."""
        earlier = self.results
        self.results = {}
        suspects = _suspects(state, reports)
        orders = {}
        for service, route in cluster_routes(state):
            if route.address not in suspects or route not in proven_routes(state, service):
                continue
            tasks = serving_tasks(state, service)[:PROBED_TASKS]
            result = earlier.get(route.address) if tasks else None
            self.results[route.address] = result if result and now < result.at + MAX_GAP else None
            if tasks and (result is None or not result.has_passed or now >= result.at + PAUSE):
                orders[route.address] = ProbeOrder(tuple(tasks), (route.address,))
        return orders

    def add(self, now: int, address: str, status: int) -> None:
        """Take in the answer to a probe."""
        if address in self.results:
            last = self.results[address]
            since = last.since if last and last.has_passed == passes(status) else now
            self.results[address] = Result(status, now, since)


def _suspects(state: ClusterState, reports: Mapping[str, Report]) -> set[str]:
    found = {one.route for health in state.route_health for one in health.failures}
    for address in {address for report in reports.values() for address in report.routes} - found:
        periods = failures.add_up(one.routes[address] for one in reports.values() if address in one.routes)
        if failures.has_begun_to_fail(periods):
            found.add(address)
    return found
