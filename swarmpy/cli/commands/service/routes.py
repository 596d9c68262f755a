"""`--route` and its `-add` and `-rm` forms, and the cluster's `--route-*` settings."""

from typing import Any

from swarmpy.cli.parser.definitions import CommandError, Flag, FlagType, ParsedArgs
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.text import first_few
lazy from swarmpy.client.api import Client
lazy from swarmpy.model.labels import routes
lazy from swarmpy.model.labels.routes import Route

_RESET = "none"
_MAX_LISTED = 10


def _parse(text: str) -> list[str]:
    """Check a flag's value, and return the text of each route in it."""
    routes.parse(text)
    return routes.split_routes(text)


ROUTES = FlagType("route", _parse, many=True)


def apply_route_flags(spec: dict[str, Any], parsed: ParsedArgs) -> None:
    """Edit the label. Raises CommandError for the removal of a route that the service does not have."""
    if not parsed.has("route", "route-add", "route-rm"):
        return
    labels = spec["Labels"] = spec.get("Labels") or {}
    current = {route.address: route for route in routes.routes_of(labels)}
    present = first_few(list(current), _MAX_LISTED) or "none"
    removed = {routes.parse_route(text).address for text in parsed.get_list("route-rm")}
    for address in sorted(removed):
        if current.pop(address, None) is None:
            raise CommandError(f"--route-rm: {address} is not a route of the service; it has: {present}")
    texts = [*parsed.get_list("route"), *parsed.get_list("route-add")]
    before = list(current.values())
    added: list[Route] = []
    lifts: dict[str, list[str]] = {}
    for text in texts:
        route = routes.parse_route(text)
        # In a stack, a route keeps a protection that the label merely omits. So the label must name the
        # restrictions that the user lifts.
        if NAMESPACE_LABEL in labels:
            lifts[route.address] = [*lifts.get(route.address, ()), *routes.lifted(text)]
        old = current.get(route.address) or _predecessor(route, parsed.host) or routes.serving(before, route)
        edited = routes.edit(current[route.address], text) if route.address in current else None
        route = edited or routes.inherit(route, old, routes.lifted(text))
        if len(route.deny) > routes.MAX_LIST:
            raise CommandError(
                f"--route-add: {route.address} would deny more than {routes.MAX_LIST} networks: "
                "begin with deny=none, and give fewer, larger ones"
            )
        if edited:
            current[route.address] = edited
        else:
            current.pop(route.address, None)
            added.append(route)
    labels[routes.LABEL] = routes.format_routes([*current.values(), *added], lifts)
    if not labels[routes.LABEL]:
        del labels[routes.LABEL]


def _predecessor(route: Route, host: str) -> Route | None:
    """Return the route that `route` takes over from the service named in its `after` option, or None."""
    if not route.after:
        return None
    for service in Client(host).get("/services"):
        if service["Spec"]["Name"] == route.after:
            return routes.serving(routes.routes_of(service["Spec"].get("Labels") or {}), route)
    return None


def _setting(name: str, metavar: str, help_text: str) -> Flag:
    def validate(text: str) -> str:
        if text != _RESET:
            routes.SETTINGS[name](text)
        return text

    return Flag(name, FlagType(metavar, validate), f'{help_text} ("{_RESET}" to reset; swarmpy extension)')


SETTING_FLAGS = (
    _setting(
        "dashboard", "host", "Serve the dashboard on the managers, as HOST[,tls=internal][,allow=NETWORK]"
    ),
    _setting("route-forwarded-host", "boolean", "Pass on trusted proxies' X-Forwarded-Host: true or false"),
    _setting("route-http-port", "port", "Port on which every node serves routes over HTTP, by default 80"),
    _setting("route-https-port", "port", "Port on which every node serves routes over HTTPS, by default 443"),
    _setting("route-max-header-size", "size", "Limit on the headers that pass a route, by default 64k"),
    _setting("route-proxy-protocol", "networks", "Load balancers that send the PROXY protocol to routes"),
    _setting("route-trusted-hops", "count", "Proxies in a row that add to X-Forwarded-For, by default 1"),
    _setting("route-trusted-proxies", "networks", "Proxies whose X-Forwarded-For and -Proto routes believe"),
)


def apply_route_settings(spec: dict[str, Any], parsed: ParsedArgs) -> None:
    """Set or remove the cluster's label for each setting that was given."""
    for name in (flag.name for flag in SETTING_FLAGS if parsed.has(flag.name)):
        labels = spec["Labels"] = spec.get("Labels") or {}
        labels[f"io.swarmpy.{name}"] = parsed.values[name]
        if parsed.values[name] == _RESET:
            del labels[f"io.swarmpy.{name}"]
