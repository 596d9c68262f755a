"""Finds the routes that serve everyone, although their service's labels ask another proxy for protection."""

from collections.abc import Iterator, Sequence

from swarmpy.model.choices import SKIP_PROTECTION
from swarmpy.model.objects import Service
from swarmpy.plan.lookup import choices
from swarmpy.plan.problem_types import Facts, Problem
from swarmpy.plan.problems.risks import of_service
from swarmpy.plan.releases.history import stack_of
from swarmpy.state.cluster_state import ClusterState
lazy from swarmpy.model.labels import routes
lazy from swarmpy.model.labels.routes import Route
lazy from swarmpy.model.proxy_labels import protection
lazy from swarmpy.model.proxy_labels import services as proxies
lazy from swarmpy.model.proxy_labels.sites import Site

MAX_NAMED = 10


def problems(facts: Facts) -> Iterator[Problem]:
    """Yield a problem for each service with such a route."""
    stacks: dict[str, list[Service]] = {}
    for service in facts.state.services.rows.values():
        stacks.setdefault(stack_of(service) or service.id, []).append(service)
    for services in stacks.values():
        is_routed = any(one.view.routes for one in services)
        if is_routed and any(proxies.may_have_sites(one.spec) for one in services):
            yield from _of_stack(facts.state, services)


def _of_stack(state: ClusterState, services: list[Service]) -> Iterator[Problem]:
    found = proxies.read(one.view for one in services)
    siblings = [route for one in services for route in one.view.routes]
    for service in services:
        sites = proxies.sites_of(found, service.name, service.view.routes)
        if sites and (lacking := dict(_lacking(state, service, sites, siblings))):
            names = list(lacking)[:MAX_NAMED]
            address, option = lacking[names[0]]
            yield of_service(
                "open-route",
                service,
                "A route lacks its labels' protection",
                f"route {address} goes without {', '.join(names)}, which its labels ask of another proxy",
                f"run 'swarmpy service update --route-add {address},{option} {service.name}', or "
                f"accept it with: {protection.skip_command(service.name, names)}",
            )


def _lacking(
    state: ClusterState, service: Service, sites: Sequence[Site], siblings: Sequence[Route]
) -> Iterator[tuple[str, tuple[str, str]]]:
    """Yield the name of each protection that one of the service's routes lacks. With each name come the
    address and the options for the `--route-add` that would protect it.
    """
    skipped = choices.values(state, SKIP_PROTECTION, service.name)
    settings = state.stack_settings.get(stack_of(service))
    for route in service.view.routes:
        said = dict.fromkeys(routes.lifts_of(service.view.labels).get(route.address, ()), ())
        if settings is not None:
            setting = settings.routes.get(route.address)
            said |= {key: () for key, one in settings.protections.get(route.address, {}).items() if not one}
            said |= dict.fromkeys(setting.options if setting else (), ())
        is_settled = bool(said.keys() & protection.KEYS)  # its owner has given or lifted one
        for demand in protection.demands(route, siblings, sites, skipped):
            address = demand.route.address
            match = [f"{routes.MATCH}={value}" for value in demand.options.get(routes.MATCH, ())]
            if not (is_settled or protection.has_own(route, demand)):
                absent = sorted(demand.options.keys() - {routes.MATCH, *protection.values_of(route)})
                for name in (*absent, *(gap.name for gap in demand.gaps)):
                    yield name, (address, ",".join(["basic-auth=USER:HASH", *match]))
            is_open = is_settled and not route.is_protected
            if match and address == route.address and not (route.match or routes.MATCH in said or is_open):
                yield routes.MATCH, (address, ",".join(match))
