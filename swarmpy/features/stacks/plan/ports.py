"""Leaves out the ports that a Compose file publishes for development."""

from collections.abc import Sequence
from dataclasses import replace

from swarmpy.features.stacks.plan.deploy.model import OptionalKeys, Remarks, Stack
from swarmpy.features.stacks.plan.obstacles import Obstacles
from swarmpy.model import databases
from swarmpy.model.choices import CLOSED_PORTS, LOCAL_PORT
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.images import repository_of
from swarmpy.model.labels.routes import NOT_HTTP
from swarmpy.model.specs import Port, ServiceSpec, compact_json, parse_spec, service_view
from swarmpy.plan.access.fields import database_listener, private_listener
from swarmpy.plan.access.ownership import Owner, specs_of
from swarmpy.plan.levels import gate_is_open
from swarmpy.plan.lookup.choices import Choice, is_chosen
from swarmpy.plan.lookup.grants import port_grant
from swarmpy.plan.lookup.local_ports import LOOPBACK, is_local
from swarmpy.plan.lookup.routes import cluster_settings
from swarmpy.plan.releases import history, specs
from swarmpy.plan.releases.route_protection import bypassed_route
from swarmpy.state.cluster_state import ClusterState

type PrivatePorts = Sequence[tuple[ServiceSpec, Port]]


def is_approved(owner: Owner, service: str, port: Port) -> bool:
    """Return whether the stack has a grant for the port, or already publishes it to everyone."""
    deployed = (spec for one in owner.own_services for spec in specs_of(one))
    ports = ((spec, one) for spec in deployed for one in spec.ports)
    open_now = (_identity(spec.name, one) for spec, one in ports if not is_local(owner.state, spec, one))
    return owner.has_grant(port_grant(port)) or _identity(service, port) in open_now


def _identity(service: str, port: Port) -> tuple[str, int, str]:
    """Return a key for a port. A fixed port has the same key whichever service publishes it."""
    protocol = port.protocol.lower() or "tcp"
    if port.published_port:
        return "", port.published_port, protocol
    return service, port.target_port, protocol


def has_had_route(owner: Owner) -> bool:
    """Return whether a release in the stack's history has a route."""
    releases = history.releases_of(owner.state, owner.stack)
    kept = {spec.id: spec for one in releases for spec in history.specs_of(owner.state, one).values()}
    return any(service_view(specs.text_of(spec)).routes for spec in kept.values())


def private_ports(owner: Owner, specs: Sequence[ServiceSpec]) -> PrivatePorts:
    """Return the stack's ports if all are left out as database ports, and the stack has no other entry point.

    A route is such an entry point. A network that is not the stack's own may be one too, as for a proxy in
    another stack.
    """
    ports = [(spec, port) for spec in specs for port in spec.ports]
    networks = {one.target for spec in specs for one in spec.task_template.networks} - {"none"}
    if any(spec.routes for spec in specs) or not all(map(owner.owns_name, networks)):
        return []
    for spec, port in ports:
        if not database_listener(spec, port.target_port) or is_approved(owner, spec.name, port):
            return []
    return ports


def was_deployed(owner: Owner) -> bool:
    """Return whether the stack was deployed, as opposed to having only what `swarmpy run` adds.

    What `swarmpy run` adds has no ports or routes.
    """
    releases = history.releases_of(owner.state, owner.stack)
    is_complete = bool(releases) and releases[0].number == history.first_number(owner.state, owner.stack)
    if is_complete and all(one.source == "api" for one in releases):
        return any(one.view.ports or one.view.routes for one in owner.own_services)
    return bool(owner.own_services)


def check_way_in(owner: Owner, ports: PrivatePorts, obstacles: Obstacles) -> None:
    """Refuse a new stack that would lose all its `private_ports`, until its owner has chosen what to do."""
    state = owner.state
    is_settled = was_deployed(owner) or owner.stack in state.clones or not gate_is_open(state)
    if not ports or is_settled or is_chosen(state, CLOSED_PORTS, owner.stack):
        return
    spec, port = ports[0]
    others = f", and so are {len(ports) - 1} more" if len(ports) > 1 else ""
    message = (
        f"port {port.published_port or port.target_port} is left out, as it would expose "
        f"{database_listener(spec, port.target_port)}{others}. The stack would then have neither a port nor "
        f"a route. To publish it all the same, an admin runs 'swarmpy grant add {owner.stack} "
        f"{port_grant(port)}'. To go on with it closed, run '{CLOSED_PORTS.command(owner.stack)}'"
    )
    obstacles.add_error("service", spec.name, FailedPrecondition(message))


def without_private(state: ClusterState, stack: Stack) -> Stack:
    """Return the stack of a `stack deploy` without the new ports that would expose something private.

    In a stack without a route, ports are the only way in, so only the ports of databases are left out. After
    `--route`, all new ports are left out, as for a commit. Removing the last route opens no port.
    """
    owner = Owner(state, stack.name)
    closes_all = stack.settings is not None and stack.settings.closes_ports
    is_routed = any(service_view(text).routes for text, _ in stack.services) or has_had_route(owner)
    taken = _ports_of_routes(state, stack)
    services = []
    remarks = dict(stack.remarks)
    for text, auth in stack.services:
        view = service_view(text)
        spec = parse_spec(text)
        warnings = []
        notes = []
        for index, port in reversed(list(enumerate(view.ports))):
            harm = _harm(view, port, stack.optional.get(view.name, OptionalKeys()), is_routed=is_routed)
            if port.host_ip:
                harm = ""
            is_replaced = closes_all and not harm and _is_routed(view, port)
            if closes_all and not harm:
                harm = "open the stack beside the route that --route gave it"
            is_left_out = bool(harm) and not is_approved(owner, view.name, port)
            is_taken = port.published_port in taken and port.protocol.lower() in ("", "tcp")
            if is_taken and (is_left_out or stack.exact_files):  # otherwise admission refuses the file
                del spec["EndpointSpec"]["Ports"][index]
                warnings.append(
                    f"port {port.published_port} is not published, as the routes answer there now"
                )
            elif is_left_out and is_replaced:  # no warning: the route serves the same port
                del spec["EndpointSpec"]["Ports"][index]
                if _is_news(state, view.name, port):
                    notes.append(f"its route replaces port {port.published_port or port.target_port}")
            elif is_left_out:
                del spec["EndpointSpec"]["Ports"][index]
                warnings.append(
                    f"port {port.published_port or port.target_port} is not published, as it would {harm}. "
                    f"To open it to everyone, run 'swarmpy grant add {stack.name} {port_grant(port)}' and "
                    "deploy again"
                )
        if warnings or notes:
            known = remarks.get(view.name, Remarks())
            remarks[view.name] = known.extended(warnings=reversed(warnings), notes=reversed(notes))
        is_changed = view.ports and len(spec["EndpointSpec"]["Ports"]) < len(view.ports)
        services.append((compact_json(spec) if is_changed else text, auth))
    return replace(stack, services=tuple(services), remarks=remarks)


def keep_local(state: ClusterState, stack: str, spec: ServiceSpec) -> tuple[list[Choice], list[str]]:
    """Return the choices that keep a known database's new ports local to the nodes, and warnings.

    This is for stacks that Docker's CLI deploys. That CLI drops the address from `127.0.0.1:5432:5432`. The
    spec is not changed, because its users expect to read back the spec that they sent.
    """
    database = databases.of_known_image(repository_of(spec.task_template.container.image))
    if not (database and gate_is_open(state)):
        return [], []
    owner = Owner(state, stack)
    chosen = []
    warnings = []
    for port in spec.ports:
        if port.host_ip or is_approved(owner, spec.name, port):
            continue
        grant = port_grant(port)
        chosen.append(Choice(LOCAL_PORT, spec.name, grant.value))
        then = f" and 'swarmpy service update --force {spec.name}'" if grant.kind == "host-port" else ""
        warnings.append(
            f"port {port.published_port or port.target_port} answers only on the cluster's nodes, at "
            f"{LOOPBACK}, as it would expose {database}. To open it to everyone, run "
            f"'swarmpy grant add {stack} {grant}'{then}"
        )
    return chosen, warnings


def _is_routed(view: ServiceSpec, port: Port) -> bool:
    """Return whether a route leads to the port's target.

    A route without a port uses the service's only port.
    """
    routed = {route.port for route in view.routes if route.needs_tasks}
    is_default = 0 in routed and len(view.ports) == 1 and port.target_port not in NOT_HTTP
    return port.protocol.lower() in ("", "tcp") and (port.target_port in routed or is_default)


def _is_news(state: ClusterState, name: str, port: Port) -> bool:
    """Return whether the service is new, or publishes the port now."""
    service = state.service_named(name)
    return service is None or any(one.target_port == port.target_port for one in service.view.ports)


def _ports_of_routes(state: ClusterState, stack: Stack) -> tuple[int, ...]:
    """Return the ports on which the stack's routes answer, and which no grant can open."""
    if not any(service_view(text).routes for text, _ in stack.services):
        return ()
    settings = cluster_settings(state)
    return settings.http_port, settings.https_port


def _harm(spec: ServiceSpec, port: Port, keys: OptionalKeys, *, is_routed: bool) -> str:
    find_listener = private_listener if is_routed else database_listener
    if listener := find_listener(spec, port.target_port):
        return f"expose {listener}"
    if route := bypassed_route(spec, port, keys.route_port):
        return f"bypass the protection of route {route.address}"
    return ""
