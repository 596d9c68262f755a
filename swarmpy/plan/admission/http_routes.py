"""Admission of routes and of the cluster's route settings. All checks raise ClusterError."""

from collections.abc import Collection, Iterable, Iterator

from swarmpy.model.errors import AlreadyExists, FailedPrecondition, InvalidArgument
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.labels.routes import Settings, parse_settings
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.network import addressing
from swarmpy.model.objects import Service
from swarmpy.model.specs import EndpointSpec, Port, ServiceSpec, SwarmSpec
from swarmpy.plan.allocator import ports
from swarmpy.plan.allocator.attachments import PREDEFINED, uses_ingress
from swarmpy.plan.canary.staging import runs_other_program
from swarmpy.plan.canary.status import wants_canary
from swarmpy.plan.http_routes import pages
from swarmpy.plan.levels import require_gate
from swarmpy.plan.lookup import forward_auth
from swarmpy.plan.lookup.routes import cluster_settings, is_waiting, taken
from swarmpy.plan.network import host_conflicts
from swarmpy.plan.orchestrator.slots import new_task
from swarmpy.plan.volumes.affinity import exclusive_volumes, has_one_replica
from swarmpy.plan.volumes.data import is_database
from swarmpy.plan.volumes.waits import listed
from swarmpy.state.cluster_state import ClusterState

NEARLY_FULL = 0.8
UNGATED_ROUTES = 100
"""A node of the previous release would serve no route of a service that has more."""
_CHANGE_PORTS = "give routes other ports with 'swarmpy swarm update --route-http-port N --route-https-port N'"


def check_service(state: ClusterState, spec: ServiceSpec) -> None:
    """Check a service that has routes, or that publishes ports while another has routes."""
    settings = cluster_settings(state)
    others = [one for one in state.services.rows.values() if one.name != spec.name]
    check_own_ports(state, spec)
    _check_published(_numbers(settings), spec.name, spec.ports)
    if not spec.is_proxied:
        return
    if not spec.routes or any(route.forward_auth for route in spec.routes):
        require_gate(state, "routes with forward-auth")
    if any(route.match for route in spec.routes):
        require_gate(state, "routes with the option match")
    if any(network.target in PREDEFINED for network in spec.task_template.networks):
        raise InvalidArgument(
            "a service on the network host, bridge or none cannot have routes or answer their "
            "forward-auth: use an overlay network"
        )
    if len(spec.routes) > UNGATED_ROUTES:
        require_gate(state, f"services with more than {UNGATED_ROUTES} routes")
    _require_ingress(state)
    if not spec.routes:
        return
    # A stack's deployment may create the forward-auth service after this one.
    if NAMESPACE_LABEL not in spec.labels:
        check_forward_auth(state, spec)
    if (dashboard := settings.dashboard_route) and any(one.host == dashboard.host for one in spec.routes):
        raise AlreadyExists(f"{dashboard.host} is the host of the dashboard: give the route another host")
    _check_claims(spec, state.service_named(spec.name), others)
    _check_default_port(state, spec)
    pages.check(state, spec)
    if not ports.has_routes(state):
        _check_free(state, _numbers(settings), others)


def check_forward_auth(state: ClusterState, spec: ServiceSpec) -> None:
    """Refuse a new `forward-auth` whose service cannot be asked, since every request would get 503."""
    old = state.service_named(spec.name)
    known = {(one.address, one.forward_auth) for one in old.requested.view.routes} if old else set()
    stack = spec.labels.get(NAMESPACE_LABEL, "")
    for route in spec.routes:
        if (route.address, route.forward_auth) in known:
            continue
        if problem := forward_auth.obstacle(state, stack, route, {spec.name: spec}):
            raise FailedPrecondition(problem)


def check_own_ports(state: ClusterState, spec: ServiceSpec) -> None:
    """Refuse a service with routes that also publishes one of the proxy's ports.

    Typically the port is left over from before the service had routes.
    """
    if not spec.routes:
        return
    numbers = _numbers(cluster_settings(state))
    for port in spec.ports:
        if port.published_port in numbers and (port.protocol or "tcp") == "tcp":
            is_target = any(route.port in (0, port.target_port) for route in spec.routes)
            advice = f", and make sure that the route has port={port.target_port}" if is_target else ""
            running = state.service_named(spec.name)
            if running is not None and port in running.view.ports:
                command = f"swarmpy service update --publish-rm {port.target_port} {spec.name}"
                advice += f". It is open now: '{command}' closes it"
            raise InvalidArgument(
                f"port {port.published_port} cannot both serve routes and be published by service "
                f"{spec.name}: its routes answer there, so remove it from `ports` or --publish{advice}"
            )


def check_settings(state: ClusterState, spec: SwarmSpec) -> None:
    """Check the route settings in a new cluster spec."""
    try:
        settings = parse_settings(spec.labels)
    except ValueError as error:
        raise InvalidArgument(str(error)) from None
    if settings.forwarded_host and not settings.trusted_proxies:
        raise InvalidArgument(
            "--route-forwarded-host applies only to trusted proxies: name their networks with "
            "--route-trusted-proxies, or set it to false"
        )
    dashboard = settings.dashboard_route
    is_init = state.cluster is None
    if dashboard and not is_init and settings.dashboard != cluster_settings(state).dashboard:
        _check_dashboard(state, dashboard.host)
    if ports.has_routes(state):
        _check_free(state, _numbers(settings) - _numbers(cluster_settings(state)), state.services)
    elif dashboard:
        _check_free(state, _numbers(settings), state.services)


def _check_dashboard(state: ClusterState, host: str) -> None:
    """Refuse a host that a service has, or is about to get."""
    _require_ingress(state)
    for service in state.services:
        if any(route.host == host for route in (*service.view.routes, *service.requested.view.routes)):
            raise AlreadyExists(
                f"service {service.name} has a route for {host}: give the dashboard a host of its own"
            )


def _require_ingress(state: ClusterState) -> None:
    if state.ingress_network() is None:
        raise FailedPrecondition(
            "routes need the ingress network: create one with 'swarmpy network create --ingress NAME'"
        )


def _numbers(settings: Settings) -> set[int]:
    return {settings.http_port, settings.https_port}


def _check_published(numbers: Collection[int], service: str, published: Iterable[Port]) -> None:
    for port in published:
        if port.published_port in numbers and (port.protocol or "tcp") == "tcp":
            raise InvalidArgument(
                f"port {port.published_port} cannot both serve routes and be published by service {service}: "
                f"publish another port, or {_CHANGE_PORTS}"
            )


def _check_free(state: ClusterState, numbers: set[int], services: Iterable[Service]) -> None:
    """Refuse ports that are in use: the routing mesh would take their connections away on every node."""
    for service in services:
        _check_published(numbers, service.name, (*service.ports, *service.requested.view.ports))
    for (protocol, number), purpose in sorted(ports.reserved_ports(state).items()):
        if protocol == "tcp" and number in numbers:
            raise InvalidArgument(f"routes cannot use port {number}, which is for {purpose}: {_CHANGE_PORTS}")
    for conflict in host_conflicts.route_conflicts(host_conflicts.hosts_of(state), numbers):
        raise FailedPrecondition(f"{conflict.what}; {conflict.help}")


def _check_claims(spec: ServiceSpec, old: Service | None, others: Iterable[Service]) -> None:
    """Refuse an address that another service has, unless exactly one of the two waits for the other."""
    wanted = {route.address: route for route in spec.routes}
    held = {route.address for route in old.view.routes} if old else set()
    tls = {route.host: route.tls_text for route in spec.routes}
    for other in others:
        for route in (*other.view.routes, *other.requested.view.routes):
            own = wanted.get(route.address)
            if own and route.after == spec.name:
                if own.after == other.name or route.address not in held:
                    raise AlreadyExists(
                        f"route {route.address} already leads to service {other.name}, with "
                        f"after={spec.name}: to move it back, first remove that option there"
                    )
            elif own and own.after != other.name:
                raise taken(route.address, other.name)
            if tls.get(route.host, route.tls_text) != route.tls_text:
                raise InvalidArgument(
                    f"service {other.name} serves {route.host} with tls={route.tls_text}, and a host has one "
                    "certificate: use the same value, or first remove that service's route"
                )


def _check_default_port(state: ClusterState, spec: ServiceSpec) -> None:
    """Refuse a new route if a running task of the same image shows that the route's port is unclear.

    Without such a task, the first task to start reports the problem.
    """
    if (service := state.service_named(spec.name)) is None:
        return
    known = set(service.view.routes)
    added = [route for route in spec.routes if route not in known]
    for task in (state.task_map_of(service.id) or {}).values():
        same_image = task.view.container.image == spec.task_template.container.image
        if same_image and task.desired == task.status.state == TaskState.RUNNING:
            for error in filter(None, (route.port_error(task.status.exposed_ports) for route in added)):
                raise InvalidArgument(error)


def warnings(state: ClusterState, old: Service | None, new: Service) -> Iterator[str]:
    """Warn about what keeps a service's routes from answering every request."""
    yield from _address_warning(state, old, new)
    for route in new.view.routes:
        if is_waiting(state, new, route):
            yield f"route {route.address} takes effect once you remove it from service {route.after}"
    if old is None or not old.view.routes:
        return
    spec = new.view
    at_once = not spec.is_global and 0 < spec.replicas <= (spec.update.parallelism or spec.replicas)
    overlaps = new.update_order == "start-first" or (wants_canary(spec) and runs_other_program(old, new))
    if old.spec_version == new.spec_version or not at_once or overlaps:
        return
    if remedy := _gap_remedy(state, new):
        hold = min((one.hold_timeout for one in spec.routes if not one.redirect), default=0)
        outcome = (
            f"requests wait meanwhile, and get 503 after {hold} s" if hold else "requests get 503 meanwhile"
        )
        yield f"this update stops all tasks before their replacements run, so {outcome}: {remedy}"


def _gap_remedy(state: ClusterState, service: Service) -> str:
    """Return advice on how old and new tasks could run side by side, or "" if nothing suggests that is safe.

    Another service that writes to the same volumes suggests that it is safe. But only the service's owner
    knows, so there is no such advice if the spec sets an update order.
    """
    spec = service.view
    sample = new_task(state.at, state, service, 1, origin="volume")
    own = exclusive_volumes(state, service, sample) if has_one_replica(service) else set()
    if not own and not spec.may_be_exclusive(service.shared_names):
        return "use --update-order start-first, or more replicas"
    common = service.jointly_written
    if not own or own - common or spec.may_be_exclusive(common) or is_database(sample):
        return ""
    if spec.update_config is not None and spec.update_config.order:
        return ""
    return (
        f"if two versions can use volume {listed(own)} at once, set --volume-affinity shared; otherwise "
        "--update-order stop-first ends this warning"
    )


def _address_warning(state: ClusterState, old: Service | None, new: Service) -> Iterator[str]:
    """Warn when a service grows while the ingress network, which is hard to replace, is nearly full."""

    def addresses(service: Service | None) -> int:
        if service is None or not (
            service.view.is_proxied or uses_ingress(service.view.endpoint_spec or EndpointSpec())
        ):
            return 0
        return len(state.nodes) if service.view.is_global else service.view.replicas

    ingress = state.ingress_network()
    if ingress is None or addresses(new) <= addresses(old):
        return
    others = (one for one in state.services.rows.values() if one.id != new.id)
    needed = len(state.nodes) + sum(map(addresses, (new, *others)))
    size = min(addressing.parse(subnet.subnet).num_addresses for subnet in ingress.subnets) - 3
    if needed > NEARLY_FULL * size:
        yield (
            f"nodes and tasks need {needed} of the {size} addresses of the ingress network, and tasks wait "
            "when it is full: while no service uses it, recreate it with a larger --subnet"
        )
