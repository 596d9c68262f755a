"""Puts the routes of `stack follow --route` into a loaded project. It runs in the sandbox."""

from swarmpy import compose
from swarmpy.compose import routes as file_routes
from swarmpy.compose.errors import message, quote
from swarmpy.compose.readers import Section
from swarmpy.features.git.plan.stored_routes import by_address, lifts
from swarmpy.features.git.port import LoadOptions
from swarmpy.model.labels import routes


def apply(project: compose.Project, options: LoadOptions) -> None:
    """Replace the routes of each named service, and take the old and the new ones from all other services.

    Otherwise a worker would be left with the copy that a YAML anchor gave it.
    """
    if not options.routes:
        return
    services = project.model["services"]
    written = {key: file_routes.of_service(service) for key, service in services.items()}
    taken = set(by_address(options.routes))
    for key in options.routes:
        taken.update(route.address for route in written.get(key, ()))
        if key not in services:
            project.problems.add(_missing_service(project, options, key))
    for key, service in services.items():
        if key in options.routes:
            wanted = _with_port(routes.parse(options.routes[key]), written[key])
            wanted = _with_restrictions(wanted, key, written, options)
        else:
            wanted = tuple(route for route in written[key] if route.address not in taken)
        if wanted == written[key]:
            continue
        if written[key]:
            text = f"the stack's stored routes override services.{key}.{file_routes.KEY}"
            if any(route.is_protected for route in written[key]):
                text += ", but keep its `allow`, `basic-auth` and `deny` unless they set or lift them"
            project.warnings.append(message(service.at(file_routes.KEY), text))
        _set_routes(service, wanted)


def _with_restrictions(
    given: tuple[routes.Route, ...],
    key: str,
    written: dict[str, tuple[routes.Route, ...]],
    options: LoadOptions,
) -> tuple[routes.Route, ...]:
    """Give a service's stored routes the restrictions of those that they replace.

    A protected path below a stored route stays a route, or its requests would fall to the stored one.
    """
    lifted = lifts(options.routes)
    declared = {route.address: route for found in written.values() for route in found}
    result = {}
    for route in given:
        replaced = _moved_to(route, written[key])
        old = declared.get(route.address) or routes.serving(replaced, route)
        result[route.address] = kept = routes.inherit(route, old, lifted[route.address])
        for below in replaced:
            if below.is_protected and below.address not in lifted and routes.serving(given, below) == route:
                result[below.address] = routes.inherit(below, kept)
    return tuple(result.values())


def _moved_to(stored: routes.Route, written: tuple[routes.Route, ...]) -> list[routes.Route]:
    """Return the file's routes for the host that most likely stands for the stored one, with that host."""

    def likeness(route: routes.Route) -> tuple[bool, ...]:
        is_namesake = route.host.partition(".")[0] == stored.host.partition(".")[0]
        return route.host == stored.host, is_namesake, route.is_protected

    served = [route for route in written if not route.redirect]
    if stored.redirect or not served:
        return []
    host = max(served, key=likeness).host
    same_host = (route for route in served if route.host == host)
    return [route._replace(host=stored.host, tls=stored.tls, secret=stored.secret) for route in same_host]


def _with_port(
    given: tuple[routes.Route, ...], written: tuple[routes.Route, ...]
) -> tuple[routes.Route, ...]:
    """Give the routes without a port the one on which the file's routes agree."""
    ports = {route.port for route in written if not route.redirect}
    if len(ports) != 1:
        return given
    (port,) = ports
    return tuple(route if route.port or route.redirect else route._replace(port=port) for route in given)


def _set_routes(service: Section, wanted: tuple[routes.Route, ...]) -> None:
    service[file_routes.KEY] = [routes.format_routes([route]) for route in wanted]
    if routes.LABEL in service.get("deploy", {}).get("labels", {}):
        deploy = service["deploy"] = service["deploy"].clone()  # `extends` shares it between services
        deploy["labels"] = deploy["labels"].clone()
        del deploy["labels"][routes.LABEL]


def _missing_service(project: compose.Project, options: LoadOptions, key: str) -> compose.ComposeError:
    services = project.model["services"]
    address = routes.parse(options.routes[key])[0].address
    if key in project.inactive_names:
        problem = "whose profile is not selected: name that in the variable COMPOSE_PROFILES"
    else:
        problem = f"which is not among this commit's ({', '.join(services)[:200]}): add it"
    if not options.is_preview:
        problem += (
            f", move the route with `swarmpy stack follow --route SERVICE={address} {options.stack}`, or "
            "remove it with --route-rm"
        )
    return compose.ComposeError(services.where, f"route {address} leads to service {quote(key)}, {problem}")
