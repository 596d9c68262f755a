"""The routes' part of the ingress network's table, which the leader sends to every node."""

from collections.abc import Iterable, Mapping, Sequence

from msgspec.structs import replace

from swarmpy.model.choices import PUBLIC_FILE
from swarmpy.model.labels import NAMESPACE_LABEL, private_files
from swarmpy.model.labels.routes import Route, format_routes
from swarmpy.model.lifecycle import holds_resources
from swarmpy.model.network.tables import Endpoint, NetworkTable, RouteSettings, ServiceEntry
from swarmpy.model.objects import Service, Task
from swarmpy.model.specs import endpoint_view, service_view
from swarmpy.plan.http_routes.pages import pages_of
from swarmpy.plan.http_routes.versions import versioned_endpoints
from swarmpy.plan.levels import gate_is_open
from swarmpy.plan.lookup import choices
from swarmpy.plan.lookup.forward_auth import authenticator
from swarmpy.plan.lookup.routes import cluster_routes, cluster_settings
from swarmpy.plan.nodes.status import is_draining
from swarmpy.plan.orchestrator.slots import is_dirty
from swarmpy.state.cluster_state import ClusterState


def with_routes(state: ClusterState, table: NetworkTable) -> NetworkTable:
    """Return the ingress network's table with the routes, their settings and their tasks' ports."""
    routes: dict[str, list[Route]] = {}
    for service, route in cluster_routes(state):
        routes.setdefault(service.id, []).append(route)
    for key, own in routes.items():
        spec = state.services[key].view
        if gate_is_open(state):  # until then, leaders of both releases must build the same table
            # The label's order stays, so that a host that is appended does not rename its backend.
            owned = {route.address for route in own}
            routes[key] = [route for route in spec.routes if route.address in owned]
        if spec.is_scaled_to_zero:
            routes[key] = [route._replace(hold_timeout=0) for route in routes[key]]
    draining = (one.id for one in state.nodes if is_draining(one))
    settings = RouteSettings(
        **cluster_settings(state)._asdict(),
        draining=tuple(sorted(draining)),
        announces_tokens=gate_is_open(state),
    )
    return replace(with_service_routes(state, table, routes), routing=settings)


def with_service_routes(
    state: ClusterState, table: NetworkTable, routes: Mapping[str, Sequence[Route]]
) -> NetworkTable:
    """Return the table with `routes`, which are by service ID, and with their tasks' versions and ports."""
    entries = {entry.id: entry for entry in table.services}
    for key, own in routes.items():
        entry = entries.get(key) or ServiceEntry(id=key, name=state.services[key].name)
        pages = tuple(pages_of(state, state.services[key].view).items())
        entry = replace(entry, routes=format_routes(own))
        hidden = _private_files(state, state.services[key])
        entry = _with_authenticators(state, entry, own)
        cookie_key = _cookie_key(state, state.services[key])
        entries[key] = replace(
            entry, pages=pages, hides_dotfiles=True, private_files=hidden, cookie_key=cookie_key
        )
    return replace(
        table,
        endpoints=_endpoints(state, table, routes.keys()),
        services=tuple(entries[key] for key in sorted(entries)),
    )


def _with_authenticators(state: ClusterState, entry: ServiceEntry, routes: Sequence[Route]) -> ServiceEntry:
    """Name the services that the routes may ask. A route whose service is left out answers 503."""
    stack = state.services[entry.id].view.labels.get(NAMESPACE_LABEL, "")
    found = []
    for name in sorted({route.forward_auth.service for route in routes if route.forward_auth}):
        service = authenticator(state, stack, name)
        if service is not None and service.view.is_proxied:
            found.append((name, service.name))
    return replace(entry, authenticators=tuple(found))


def _cookie_key(state: ClusterState, service: Service) -> str:
    """Return `ServiceEntry.cookie_key`, which is a clone's password hash.

    That hash is not published, unlike a hash in a Compose file.
    """
    clone = state.clones.get(service.view.labels.get(NAMESPACE_LABEL, ""))
    return clone.basic_auth if clone and gate_is_open(state) else ""


def _private_files(state: ClusterState, service: Service) -> tuple[str, ...]:
    """Return the names to hide. Until an update has ended, the tasks of the previous spec serve too."""
    if not gate_is_open(state):
        return ()
    specs = [service.view]
    if canary := service.active_canary:
        specs.append(service_view(canary.spec))
    if service.previous_spec and private_files.LABEL in service.previous_spec:
        live = (task for task in state.tasks_of(service.id) if holds_resources(task.status.state))
        if any(task.spec_version != service.spec_version for task in live):
            specs.append(service_view(service.previous_spec))
    names = {name for spec in specs for name in private_files.from_labels(spec.labels)}
    return tuple(sorted(names.difference(choices.values(state, PUBLIC_FILE, service.name))))


def _endpoints(state: ClusterState, table: NetworkTable, routed: Iterable[str]) -> tuple[Endpoint, ...]:
    """Return the table's endpoints, with the versions and ports of those of the `routed` services."""
    by_service: dict[str, list[Endpoint]] = {key: [] for key in routed}
    for one in table.endpoints:
        if one.service_id in by_service:
            by_service[one.service_id].append(one)
    found = {one.id: one for one in table.endpoints}
    for key, own in by_service.items():
        service = state.services[key]
        found.update((one.id, one) for one in versioned_endpoints(state, service, own))
        for one in (found[item.id] for item in own):
            if one.serving or one.canary or one.standby:
                found[one.id] = replace(one, route_ports=task_ports(service, state.tasks[one.id]))
    return tuple(found.values())


def task_ports(service: Service, task: Task) -> tuple[tuple[int, int], ...]:
    """Return `Endpoint.route_ports`. If an update changes a route's port along with the tasks, those that it
    has yet to replace still listen on the old one, and a canary already listens on the new one. A port of 0
    means that the task cannot serve the route.
    """
    exposed = task.status.exposed_ports
    outdated = service.previous_spec and task.spec_version != service.spec_version
    own: dict[str, int] = {}
    if (canary := service.active_canary) and canary.includes(task):
        own = {route.address: route.port for route in service_view(canary.spec).routes}
    elif outdated and service.previous_spec_version != service.spec_version and is_dirty(service, task, None):
        own = {route.address: route.port for route in service_view(service.previous_spec).routes}
    else:
        created_with = endpoint_view(task.endpoint).route_ports
        if len(created_with) == 1 and is_dirty(service, task, None):  # its spec was rolled back
            own = {route.address: created_with[0] for route in service.view.routes}
    ports = {
        route.port: own.get(route.address, route.port) or (exposed[0] if len(exposed) == 1 else 0)
        for route in service.view.routes
    }
    return tuple(sorted(pair for pair in ports.items() if pair[0] != pair[1]))
