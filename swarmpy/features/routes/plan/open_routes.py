"""Finds the routes that serve everyone what their service's labels have another proxy protect."""

from collections.abc import Iterator

from swarmpy.model.choices import SKIP_PROTECTION
from swarmpy.model.objects import Service
from swarmpy.plan.lookup import choices
from swarmpy.plan.problem_types import Facts, Problem
from swarmpy.plan.problems.risks import of_service
from swarmpy.plan.releases.history import stack_of
from swarmpy.state.cluster_state import ClusterState
lazy from swarmpy.model.labels import routes
lazy from swarmpy.model.proxy_labels import protection
lazy from swarmpy.model.proxy_labels import services as proxies

MAX_NAMED = 10


def problems(facts: Facts) -> Iterator[Problem]:
    """Yield a problem for each service with such a route."""
    for service in facts.state.services.rows.values():
        if not (service.view.routes and proxies.may_have_sites(service.spec)):
            continue
        if lacking := dict(_lacking(facts.state, service)):
            names = list(lacking)[:MAX_NAMED]
            address = lacking[names[0]]
            yield of_service(
                "open-route",
                service,
                "A route lacks its labels' protection",
                f"route {address} goes without {', '.join(names)}, which its labels ask of another proxy",
                f"run 'swarmpy service update --route-add {address},basic-auth=USER:HASH {service.name}', or "
                f"accept it with: {protection.skip_command(service.name, names)}",
            )


def _lacking(state: ClusterState, service: Service) -> Iterator[tuple[str, str]]:
    """Yield the name of each protection that a route lacks, with the address."""
    stack = stack_of(service)
    specs = [one.view for one in state.services.rows.values() if stack and stack_of(one) == stack]
    specs = specs or [service.view]
    sites = proxies.read(specs).get(service.name, ())
    siblings = [route for spec in specs for route in spec.routes]
    skipped = choices.values(state, SKIP_PROTECTION, service.name)
    settings = state.stack_settings.get(stack)
    for route in service.view.routes:
        said = dict.fromkeys(routes.lifts_of(service.view.labels).get(route.address, ()), ())
        if settings is not None:
            setting = settings.routes.get(route.address)
            said |= {key: () for key, one in settings.protections.get(route.address, {}).items() if not one}
            said |= dict.fromkeys(setting.options if setting else (), ())
        if said.keys() & protection.KEYS:  # its owner has given or lifted one
            continue
        for demand in protection.demands(route, siblings, sites, skipped):
            if not protection.has_own(route, demand):
                absent = sorted(demand.options.keys() - protection.values_of(route).keys())
                for name in (*absent, *(gap.name for gap in demand.gaps)):
                    yield name, demand.route.address
