"""Protects the routes that a request adds to one service, as `service create` and `service update` do."""

from swarmpy.features.stacks.plan.label_routes import choice
from swarmpy.features.stacks.plan.label_routes.guard import Guard, own_options
from swarmpy.model.choices import SKIP_PROTECTION
from swarmpy.model.errors import InvalidArgument
from swarmpy.model.labels import NAMESPACE_LABEL, routes
from swarmpy.model.objects import RouteOptions
from swarmpy.model.proxy_labels import protection
from swarmpy.model.proxy_labels import services as proxies
from swarmpy.model.proxy_labels.sites import Site
from swarmpy.model.specs import ServiceSpec, compact_json, parse_spec, service_view
from swarmpy.plan.lookup import choices
from swarmpy.plan.settings.routes import with_options
from swarmpy.plan.settings.specs import running_specs
from swarmpy.state.cluster_state import ClusterState


def protected(
    state: ClusterState, text: str, old: ServiceSpec | None
) -> tuple[str, list[str], dict[str, RouteOptions]]:
    """Return the spec with the protections that its labels ask for, the warnings, and the lifted protections.

    Raises InvalidArgument.
    """
    view = service_view(text)
    running = {route.address: route for route in old.routes} if old else {}
    added = [route for route in view.routes if route.address not in running]
    stack = view.labels.get(NAMESPACE_LABEL, "")
    is_left_out = any(route.is_private for route in running.values()) and bool(choice.stored(state, stack))
    if not added or stack in state.clones or not (stack or proxies.may_have_sites(text)):
        return text, [], {}
    specs = (running_specs(state, stack) if stack else {}) | {view.name: view}
    sites = proxies.sites_of(proxies.read(specs.values()), view.name, view.routes)
    source = "its labels" if sites else "the service's other routes"
    # The labels were removed from the spec. Only the protection that they gave the existing routes remains.
    if not sites and is_left_out:
        sites = [Site(view.name, route) for route in running.values()]
    if not sites:
        return text, [], {}
    guard = Guard(view.name, sites, choices.values(state, SKIP_PROTECTION, view.name), running)
    lifts = routes.lifts_of(view.labels)
    siblings = [route for spec in specs.values() for route in spec.routes]
    for route in added:
        guard.check(route, siblings, own_options(route, lifts[route.address]))
    for error in guard.errors:
        raise InvalidArgument(error)
    result = {route.address: route for route in view.routes}
    lifted: dict[str, RouteOptions] = {}
    for address, options in guard.protections.items():
        wanted = routes.parse_route(address)
        above = routes.serving(view.routes, wanted) or wanted
        base = above._replace(host=wanted.host, path=wanted.path)
        if above.path != wanted.path:
            base = base._replace(strip_path=False, match=())
        result[address] = with_options(base, options)
        if given := [key for key, values in options.items() if values]:
            command = protection.skip_command(view.name, given)
            guard.warnings.append(
                f"route {address} has the {' and '.join(given)} of {source}: to add it without, first run "
                f"'{command}'"
            )
        if len(given) < len(options):
            lifted[address] = {key: () for key in options if key not in given}
    if guard.protections:
        spec = parse_spec(text)
        spec["Labels"][routes.LABEL] = routes.format_routes(result.values(), lifts)
        text = compact_json(spec)
    return text, guard.warnings, lifted
