"""`x-routes`: reading it, and converting it to the service label."""

from collections.abc import Collection, Iterator
from typing import Any

from swarmpy.compose import readers
from swarmpy.compose.context import Context
from swarmpy.compose.document import Node
from swarmpy.compose.errors import ComposeError
from swarmpy.compose.readers import Section
from swarmpy.model.labels import routes

KEY = "x-routes"
_texts = readers.sequence(readers.string, single=True)
_options = readers.record(
    dict.fromkeys(routes.OPTIONS, readers.string)
    | dict.fromkeys(routes.REPEATABLE, _texts)
    | dict.fromkeys(routes.SWITCHES, readers.boolean),
    "host",
)


def route(node: Node, path: str, context: Context) -> Any:
    """Read one route, as a string or a mapping of options.

    It is checked unless variables are left unresolved.
    """
    value = readers.short_or_long(readers.string, _options)(node, path, context)
    for key in routes.REPEATABLE:
        if key != "deny" and isinstance(node.value, dict) and key in node.value and value.get(key, []) == []:
            raise ComposeError(
                node.where, f"{path}.{key} is empty, which would admit everyone: fill or remove it"
            )
    if context.interpolate:
        _parse(value, node.where, path)
    return value


def _parse(value: str | Section, where: str, path: str) -> routes.Route:
    try:
        if isinstance(value, str):
            return routes.parse_route(value)
        return routes.from_options(_option_pairs(value))
    except ValueError as error:
        raise ComposeError(where, f"invalid {path}: {error}") from None


def _option_pairs(route: Section) -> Iterator[tuple[str, Any]]:
    """Yield the options of a route in the long syntax. A list repeats its key."""
    for key, value in route.items():
        items = value if isinstance(value, list) else [value]
        for item in items:
            yield key, str(item).lower() if isinstance(item, bool) else item


def label(service: Section) -> dict[str, str]:
    """Return the label for `x-routes`, merged with the one in `deploy.labels`. Of two routes with the same
    host and path, the later one counts. Raises ComposeError.
    """
    if not (entries := service.get(KEY)):
        return {}
    where = service.at(KEY)
    deploy = service.get("deploy", {})
    found = {one.address: one for one in routes.routes_of(deploy.get("labels", {}))}
    lifts = routes.lifts_of(deploy.get("labels", {}))
    for entry in entries:
        parsed = _parse(entry, where, KEY)
        pairs = routes.split_options(entry) if isinstance(entry, str) else list(_option_pairs(entry))
        found[parsed.address] = parsed
        lifts[parsed.address] = [
            key for key in routes.PROTECTIONS if (key, routes.RESTRICTIONS[key]) in pairs
        ]
    text = routes.format_routes(found.values(), lifts)
    try:
        routes.parse(text)
    except ValueError as error:
        raise ComposeError(where, f"invalid {KEY}: {error}") from None
    if (deploy.get("mode") or "").endswith("-job"):
        raise ComposeError(where, f"a job cannot have {KEY}: remove them, or use mode replicated or global")
    return {routes.LABEL: text}


def of_service(service: Section) -> tuple[routes.Route, ...]:
    """Return the routes in a service's `x-routes` and `deploy.labels`. Raises ComposeError."""
    return routes.routes_of(label(service) or service.get("deploy", {}).get("labels", {}))


def copies(services: Section, routed: Collection[str] = ()) -> Iterator[ComposeError]:
    """Yield an error for each `x-routes` that several services have from the same line of a file.

    There is no error if one of those services is in `routed`, because its route from a flag replaces all the
    copies.
    """
    holders: dict[tuple[str, tuple[routes.Route, ...]], list[str]] = {}
    for name, service in services.items():
        if service.get(KEY):
            holders.setdefault((service.at(KEY), of_service(service)), []).append(name)
    for (where, _), names in holders.items():
        if len({services[name].where for name in names}) > 1 and not set(names) & set(routed):
            yield ComposeError(
                where,
                f"a YAML anchor or `extends` copies this {KEY} to several services ({', '.join(names)}), but "
                f"a route leads to one: give the others `{KEY}: !reset []`",
            )
