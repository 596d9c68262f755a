"""A stack's choice about its labels for other proxies: how it is made, and what applies until then."""

import dataclasses
import shlex
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from swarmpy.features.stacks.plan.deploy.model import Remarks, Stack
from swarmpy.features.stacks.plan.label_routes.conversion import Inputs, Json, Outcome, convert, flags_for
from swarmpy.features.stacks.plan.obstacles import Obstacles
from swarmpy.model import stand_ins
from swarmpy.model.choices import LABEL_ROUTES, NO_LABEL_ROUTES, SKIP_PROTECTION
from swarmpy.model.commands import SetChoices
from swarmpy.model.errors import InvalidArgument
from swarmpy.model.labels import routes
from swarmpy.model.objects import StackSettings
from swarmpy.model.proxy_labels import services as proxies
from swarmpy.model.specs import ServiceSpec, compact_json, parse_spec, service_view
from swarmpy.plan.admission import choices as stored_choices
from swarmpy.plan.levels import gate_is_open, require_gate
from swarmpy.plan.lookup import choices
from swarmpy.plan.network.host_conflicts import hosts_of, route_conflicts
from swarmpy.plan.settings.specs import running_specs
from swarmpy.state.cluster_state import ClusterState

_WEB_PORTS = (80, 443)
MAX_FLAGS = 30


def stored(state: ClusterState, stack: str) -> str:
    """Return the name of the stack's choice, or "". If both choices are stored, the one for routes wins."""
    kinds = (LABEL_ROUTES, NO_LABEL_ROUTES)
    return next((kind.name for kind in kinds if choices.is_chosen(state, kind, stack)), "")


def of_flag(state: ClusterState, flag: bool | None) -> str:
    """Return the choice that `--label-routes` makes, or "". Raises ClusterError."""
    if flag is None:
        return ""
    require_gate(state, "routes from labels")
    return LABEL_ROUTES.name if flag else NO_LABEL_ROUTES.name


def commands(state: ClusterState, stack: str, choice: str) -> list[SetChoices]:
    """Return the commands that store a choice, and remove the opposite choice."""
    if choice in ("", stored(state, stack)):
        return []
    result = [SetChoices(name=stack, choices=(choice,))]
    if earlier := stored(state, stack):
        result.append(SetChoices(name=stack, choices=(earlier,), remove=True))
    return result


def inputs_of(state: ClusterState, settings: StackSettings, choice: str = "") -> Inputs:
    """Return the inputs of a conversion. A preview has the choices of its parent."""
    stack = settings.id
    follow = state.follows.get(stack)
    origin = follow.parent if follow and follow.parent else stack
    running = running_specs(state, stack)
    names = set(running)
    for source in {stack, origin}:
        names.update(stack + one.name.removeprefix(source) for one in stored_choices.of_stack(state, source))
    return Inputs(
        settings=settings,
        choice=choice or stored(state, stack),
        skipped={name: choices.values(state, SKIP_PROTECTION, name) for name in sorted(names)},
        running={name: spec.labels.get(routes.LABEL, "") for name, spec in running.items()},
    )


def _has_other_proxy(state: ClusterState, views: Sequence[ServiceSpec]) -> bool:
    """Return whether another proxy, in the cluster or in the file, may serve the labels."""
    specs = [*views, *(service.requested.view for service in state.services)]
    is_published = any(port.published_port in _WEB_PORTS for spec in specs for port in spec.ports)
    return (
        is_published or any(map(proxies.is_proxy, specs)) or any(route_conflicts(hosts_of(state), _WEB_PORTS))
    )


def _is_unrouted(state: ClusterState, stack: str, views: Sequence[ServiceSpec]) -> bool:
    """Return whether a new stack has labels for other proxies on its containers, and no route in its file."""
    is_new = all(spec.is_temporary for spec in running_specs(state, stack).values())
    if not is_new or stack in state.clones or not gate_is_open(state) or any(view.routes for view in views):
        return False
    return bool(proxies.read(views, swarm_labels=False))


@dataclass(frozen=True, slots=True)
class Decision:
    """What a deployment has made of the labels."""

    stack: str
    outcome: Outcome
    choice: str = ""
    """The choice to store with the release, or ""."""
    is_open: bool = False
    """Whether the owner has yet to choose. The specs are then as with `--label-routes`."""
    is_left_to_proxy: bool = False
    """Whether a new stack keeps its labels only because another proxy may serve them."""

    @property
    def flags(self) -> list[str]:
        """The values of `--route` that the question offers."""
        found = list(flags_for(self.stack, self.outcome.routes))
        if not found or len(found) > MAX_FLAGS or any(map(stand_ins.occurs_in, found)):
            return ["SERVICE=HOST"]
        return found

    def report(self, obstacles: Obstacles) -> None:
        """Add the refused routes to `obstacles`, and the question if the owner has yet to choose."""
        obstacles.label_routed = set(self.outcome.routes)
        for name, text in self.outcome.errors:
            obstacles.add_error("service", name, InvalidArgument(text))
        if self.is_left_to_proxy:
            obstacles.hint = (
                "With --label-routes, its labels are routes, and need no proxy or proxy's network"
            )
        if self.is_open:
            flags = " ".join(f"--route {shlex.quote(one)}" for one in self.flags)
            obstacles.question = (
                "its labels or variables are for another proxy, but none runs here. Repeat the command with "
                "one of these, which is stored:",
                "  to make them its routes: --label-routes",
                f"  to give the routes yourself: {flags}",
                "  to have no routes: --label-routes=false",
            )


def decide(
    state: ClusterState,
    settings: StackSettings,
    networks: list[Json],
    services: list[Json],
    *,
    choice: str = "",
    may_ask: bool = True,
) -> Decision:
    """Convert the specs in place.

    `choice` is the choice that a flag has made. In a new stack, `--route` counts as a choice against the
    labels.
    """
    stack = settings.id
    texts = list(map(compact_json, services))
    if not any(map(proxies.may_have_sites, texts)):
        return Decision(stack, Outcome(), choice)
    is_open = is_left_to_proxy = False
    views = list(map(service_view, texts))
    if may_ask and not (choice or stored(state, stack)) and _is_unrouted(state, stack, views):
        is_left_to_proxy = _has_other_proxy(state, views)
        if not is_left_to_proxy:
            is_open = not any(one.service for one in settings.routes.values())
            choice = LABEL_ROUTES.name if is_open else NO_LABEL_ROUTES.name
    beside: Iterable[ServiceSpec] = () if may_ask else running_specs(state, stack).values()
    outcome = convert(inputs_of(state, settings, choice), networks, services, beside)
    if stack in state.clones:  # the clone's password protects every route
        outcome = dataclasses.replace(outcome, errors=[], protections={})
    return Decision(stack, outcome, "" if is_open else choice, is_open, is_left_to_proxy)


def apply(
    state: ClusterState, stack: Stack, settings: StackSettings, *, choice: str = "", may_ask: bool = True
) -> tuple[Stack, Decision]:
    """Like `decide`, for the specs of `stack deploy`."""
    if not any(proxies.may_have_sites(text) for text, _ in stack.services):
        return stack, Decision(stack.name, Outcome(), choice)
    auth = {service_view(text).name: one for text, one in stack.services}
    networks = list(map(parse_spec, stack.networks))
    services = [parse_spec(text) for text, _ in stack.services]
    decision = decide(state, settings, networks, services, choice=choice, may_ask=may_ask)
    stack = dataclasses.replace(
        stack,
        networks=tuple(map(compact_json, networks)),
        services=tuple((compact_json(spec), auth[spec["Name"]]) for spec in services),
    )
    return with_outcome(stack, decision.outcome), decision


def with_outcome(stack: Stack, outcome: Outcome) -> Stack:
    """Return a stack that has the converted specs, with the rest of the outcome."""
    remarks = dict(stack.remarks)
    for name, added in outcome.remarks.items():
        remarks[name] = remarks.get(name, Remarks()).extended(notes=added.notes, warnings=added.warnings)
    return dataclasses.replace(
        stack,
        optional=outcome.optional_keys(stack.optional),
        remarks=remarks,
        label_protections=outcome.protections,
    )
