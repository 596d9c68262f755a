"""What a deployment does to the routes that its file does not have as they are running."""

import shlex
from dataclasses import replace

from swarmpy.features.stacks.plan.deploy.draft import Draft
from swarmpy.features.stacks.plan.deploy.model import StackError
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.kinds import SERVICE
from swarmpy.model.labels.routes import REPEATABLE, RESTRICTIONS, Route, options_of, serving
from swarmpy.model.specs import service_view
from swarmpy.plan.lookup.stacks import owned
from swarmpy.plan.releases import history, specs
from swarmpy.plan.releases.route_protection import access_losses
from swarmpy.state.cluster_state import ClusterState


def review(draft: Draft, before: ClusterState) -> None:
    """Name the removed routes. Raises StackError if one loses a protection that no deployment gave it."""
    stack = draft.stack.name
    after = [route for one in owned(draft.state, SERVICE, stack) for route in one.requested.view.routes]
    for service in owned(before, SERVICE, stack):
        for old in service.requested.view.routes:
            new = serving(after, old)
            if new is not None and not (old.redirect or new.redirect):
                _check_protection(before, stack, service.name, old, new)
            if new is None or new.address != old.address:
                _note_removal(draft, service.name, old)


def declared_route(state: ClusterState, stack: str, wanted: Route) -> Route:
    """Return the route that served this address in the last deployment, or else one without options."""
    last = next((one for one in history.lineage(state, stack) if one.source == "deploy"), None)
    kept = history.specs_of(state, last).values() if last else ()
    declared = [route for spec in kept for route in service_view(specs.text_of(spec)).routes]
    return serving(declared, wanted) or Route(wanted.host)


def _check_protection(state: ClusterState, stack: str, service: str, old: Route, new: Route) -> None:
    """Only a file that differs from the last deployment's in a restriction may loosen that."""
    for key in access_losses(old, new):
        field = key.replace("-", "_")
        if getattr(new, field) == getattr(declared_route(state, stack, old), field):
            message = (
                f"route {old.address} would lose its {key}, which was set by hand: copy it from 'swarmpy "
                f"service inspect {service}' to x-routes, or lift it with 'swarmpy service update "
                f"--route-add {old.address},{key}={RESTRICTIONS[key]} {service}'"
            )
            raise StackError("service", service, FailedPrecondition(message))


def _note_removal(draft: Draft, service: str, route: Route) -> None:
    """Viewers may read the note, so it has no address or hash."""
    options = (f"{key}={'...' if key in REPEATABLE else value}" for key, value in options_of(route))
    text = shlex.quote(",".join((route.address, *options))).replace("'", '"')
    note = (
        f"route {route.address} is removed, because the file does not have it: 'swarmpy service update "
        f"--route-add {text} {service}' brings it back"
    )
    for index, step in enumerate(draft.steps):
        if (step.kind, step.name) == ("service", service) and step.action != "remove":
            draft.steps[index] = replace(step, notes=(*step.notes, note))
            return
