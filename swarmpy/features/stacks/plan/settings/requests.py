"""A stack's settings in Docker's own requests, which create, update or roll back one service.

`service update` and `docker stack deploy` send the same request. They differ in the field `Runtime`. `service
update` sends back the spec that it has read, which has that field like every stored spec. `docker stack
deploy` makes its spec from a file, without that field.
"""

from collections.abc import Callable

from msgspec.structs import replace

from swarmpy.features.stacks.plan import ports
from swarmpy.features.stacks.plan.copies.hosts import with_password
from swarmpy.features.stacks.plan.deploy.model import Stack, StackError
from swarmpy.features.stacks.plan.label_routes.guard import with_protections
from swarmpy.features.stacks.plan.settings import deployment, report, stored
from swarmpy.model import commands as c
from swarmpy.model.errors import FailedPrecondition, InvalidArgument
from swarmpy.model.labels import NAMESPACE_LABEL, routes
from swarmpy.model.labels.routes import Route
from swarmpy.model.objects import Service, StackSettings
from swarmpy.model.specs import ServiceSpec, service_view
from swarmpy.plan.admission import choices
from swarmpy.plan.admission.http_routes import check_forward_auth
from swarmpy.plan.declaration import Admitted
from swarmpy.plan.lookup.stacks import is_followed
from swarmpy.plan.releases import history
from swarmpy.plan.releases.route_protection import exposed_route
from swarmpy.plan.settings import changes, specs
from swarmpy.plan.settings.routes import protections, with_options
from swarmpy.state.cluster_state import ClusterState
lazy from swarmpy.features.stacks.plan.label_routes import choice, edits

Admit = Callable[[c.AnyCommand], Admitted]


def admit(now: int, state: ClusterState, inner: Admit, command: c.AnyCommand) -> Admitted:
    """Admit a command with its stack's settings, and store what it does to them. Raises ClusterError."""
    if not isinstance(command, c.CreateService | c.UpdateService):
        return inner(command)
    sent = service_view(command.spec)
    stack = sent.labels.get(NAMESPACE_LABEL, "")
    old = state.services.get(command.service) if isinstance(command, c.UpdateService) else None
    is_rollback = isinstance(command, c.UpdateService) and bool(command.rollback)
    if specs.has_invalid_routes(sent):
        return inner(command)
    if not stack or (old and history.stack_of(old) != stack):
        if is_rollback or not sent.routes:
            return inner(command)
        text, notes, _ = edits.protected(state, command.spec, old.requested.view if old else None)
        made, result = inner(replace(command, spec=text))
        return made, replace(result, warnings=(*result.warnings, *notes))
    if old and isinstance(command, c.UpdateService) and is_rollback:
        settings, admitted, notes = _roll_back(now, state, command, old, inner)
    elif old and sent.task_template.runtime:
        settings, text, notes = _edit(state, old.requested.view, command.spec)
        admitted = inner(replace(command, spec=text))
    else:
        settings, text, notes = _deploy(state, stack, command.spec)
        admitted = _with_local_ports(now, state, service_view(text), inner(replace(command, spec=text)))
    made, result = admitted
    return [*made, *stored.put(state, settings)], replace(result, warnings=(*result.warnings, *notes))


def _edit(state: ClusterState, old: ServiceSpec, text: str) -> tuple[StackSettings, str, list[str]]:
    """Return the settings, the spec and the notes for a `service update`.

    A route keeps each protection that the new label merely omits. Only an explicit lift removes one.
    """
    text, notes, lifted = edits.protected(state, text, old)
    sent = service_view(text)
    stack = sent.labels[NAMESPACE_LABEL]
    earlier = {route.address: route for route in old.routes}
    lifts = routes.lifts_of(sent.labels)
    found = []
    for route in routes.routes_of(sent.labels):
        had = protections(earlier.get(route.address, route))
        kept = {key: had[key] for key in had if key not in (*protections(route), *lifts[route.address])}
        found.append(with_password(state.clones.get(stack), with_options(route, kept)))
        if "basic-auth" in lifts[route.address] and stack in state.clones:
            _check_users_change(earlier.get(route.address), found[-1], stack)
            notes.append(f"route {route.address} keeps the password of its clone, which nothing lifts")
        notes += (
            f"route {route.address} keeps its {key}: {key}={routes.RESTRICTIONS[key]} lifts it"
            for key in kept
        )
    text = specs.with_routes(text, found)
    check_forward_auth(state, service_view(text))
    others = (spec for spec in specs.running_specs(state, stack).values() if spec.name != old.name)
    shared = {route.address for spec in others for route in spec.routes}
    settings = changes.with_edit(stored.of(state, stack), old, service_view(text), shared)
    return with_protections(settings, lifted), text, notes


def _check_users_change(old: Route | None, new: Route, clone: str) -> None:
    """Refuse a `basic-auth=none` that changes no user, and so can only be meant to lift the clone's password.

    It is allowed where it removes other users.
    """
    if old is None or set(old.basic_auth) == set(new.basic_auth):
        raise FailedPrecondition(
            f"stack {clone} is a clone, so route {new.address} keeps its password: leave out "
            "basic-auth=none. A client that needs the Authorization header can send the cookie that the "
            "password sets"
        )


def _deploy(state: ClusterState, name: str, text: str) -> tuple[StackSettings, str, list[str]]:
    view = service_view(text)
    settings = stored.of(state, name)
    stack, decision = choice.apply(state, Stack(name, services=((text, ""),)), settings, may_ask=False)
    if decision.outcome.errors:
        raise InvalidArgument(decision.outcome.errors[0][1])
    try:
        stack = deployment.apply(state, stack, settings, "deploy", is_whole=False)
    except StackError as error:
        raise error.error from None
    if settings.closes_ports:
        stack = ports.without_private(state, stack)
    [(text, _)] = stack.services
    # Keep the routes' present ports, since only swarmpy's CLI sends the port from `ports` or `expose`.
    if old := state.service_named(view.name):
        text = _with_known_ports(text, view, old.requested.view)
    remarks = stack.remarks[view.name]
    return stack.settings or settings, text, [*remarks.warnings, *remarks.notes]


def _with_local_ports(now: int, state: ClusterState, spec: ServiceSpec, admitted: Admitted) -> Admitted:
    chosen, warnings = ports.keep_local(state, spec.labels[NAMESPACE_LABEL], spec)
    if not chosen:
        return admitted
    made, result = admitted
    stored_now = choices.added(state.with_changes(made, at=now), chosen)
    return [*made, *stored_now], replace(result, warnings=(*result.warnings, *warnings))


def _with_known_ports(text: str, sent: ServiceSpec, running: ServiceSpec) -> str:
    """Return the spec with the present port in each route that names no port and is not from the file."""
    in_file = {route.address for route in sent.routes}
    known = {route.address: route.port for route in running.routes if route.address not in in_file}
    found = routes.routes_of(service_view(text).labels)
    return specs.with_routes(
        text, (one._replace(port=one.port or known.get(one.address, 0)) for one in found)
    )


def _roll_back(
    now: int, state: ClusterState, command: c.UpdateService, old: Service, inner: Admit
) -> tuple[StackSettings, Admitted, list[str]]:
    """Admit a service's rollback, and return the settings, the admitted changes and the notes.

    Admission itself applies the stack's settings to the previous spec.
    """
    wanted = old.requested.previous_spec or old.spec
    admitted = inner(command)
    after = state.with_changes(admitted[0], at=now)
    view = after.services[old.id].requested.view
    settings = stored.of(state, history.stack_of(old))
    counts = {
        name: count for name, count in settings.replicas.items() if name != old.name or count == view.replicas
    }
    settings = replace(settings, replicas=counts)
    earlier = specs.declared_by(service_view(old.requested.previous_spec or old.spec))
    declared = replace(settings.declared.get(old.name, earlier), routes=earlier.routes)
    shown = replace(settings, declared={old.name: declared})
    found = report.items(shown, {old.name: view}, is_followed=is_followed(state, settings.id))
    notes = [*report.returned_values(old.requested.view, view), *report.notes(old.name, [], found)]
    notes += (
        f"port {port.published_port or port.target_port} is not published, as it would bypass the "
        f"protection of route {route.address}"
        for port in service_view(wanted).ports
        if port not in view.ports and (route := exposed_route(state, view, port))
    )
    return settings, admitted, notes
