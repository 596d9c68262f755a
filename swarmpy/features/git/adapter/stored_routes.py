"""Puts the routes of `stack follow --route` into a loaded project. It runs in the sandbox."""

from __future__ import annotations

from swarmpy import compose
from swarmpy.compose import routes as file_routes
from swarmpy.compose.errors import message, quote
from swarmpy.compose.readers import Section
from swarmpy.features.git.plan.stored_routes import by_address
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
        else:
            wanted = tuple(route for route in written[key] if route.address not in taken)
        if wanted == written[key]:
            continue
        if written[key]:
            text = f"the stack's stored routes override services.{key}.{file_routes.KEY}"
            if any(route.allow or route.basic_auth for route in written[key] if route not in wanted):
                text += ", including its `allow` and `basic-auth`"
            elif any(route.deny for route in written[key] if route not in wanted):
                text += ", including its `deny`"
            project.warnings.append(message(service.at(file_routes.KEY), text))
        _set_routes(service, wanted)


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
