"""Applies the Compose keys that depend on the cluster state: a list under `depends_on`, `container_name`,
`links`, `platform`, `volumes_from`, and a route's port from `ports` or `expose`.

A key is skipped with a warning if it would make admission refuse the service, or leave it without a node.
"""

import copy
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Any

from swarmpy.features.stacks.plan.deploy import inherited
from swarmpy.features.stacks.plan.deploy.draft import Draft
from swarmpy.features.stacks.plan.deploy.model import OptionalKeys, StackError
from swarmpy.model import platforms
from swarmpy.model.errors import InvalidArgument
from swarmpy.model.kinds import SERVICE
from swarmpy.model.labels import ROUTES_LABEL, dependencies
from swarmpy.model.labels.volumes import FROM_LABEL, parse_lenders
from swarmpy.model.objects import Service
from swarmpy.model.specs import ServiceSpec, compact_json, service_view
from swarmpy.plan import constraints
from swarmpy.plan.admission.placement import placement_warnings
from swarmpy.plan.orchestrator.slots import new_task
from swarmpy.plan.volumes import kept
from swarmpy.plan.volumes.homes import home_node_id
from swarmpy.plan.volumes.mounts import node_name
lazy from swarmpy.model.labels import routes
lazy from swarmpy.model.labels.routes import NOT_HTTP
lazy from swarmpy.plan.access.names import is_taken

Spec = dict[str, Any]
_ARCHITECTURE = "node.platform.arch"


@dataclass(frozen=True, slots=True)
class _Setting:
    """One effect of a key on a spec."""

    title: str
    edit: Callable[[Spec], None]
    obstacle: str = ""
    """Why this setting must be skipped, if that is known before admission."""
    verify: Callable[[Draft, Service], str] | None = None
    """Returns why the admitted service cannot keep this setting, or ""."""


def deploy(draft: Draft, spec: Spec, old: Service | None, submit: Callable[[Spec], None]) -> None:
    """Have `submit` add the service's step, with those of its optional keys that apply. Raises StackError."""
    keys = draft.stack.optional.get(spec["Name"], OptionalKeys())
    view = service_view(compact_json(spec))
    settings = [item for find in _FINDERS for item in find(draft, view, old, keys)]
    if not settings:
        submit(spec)
        return
    trial = _Trial(draft, spec, submit)
    skipped = trial.apply_most([item for item in settings if not item.obstacle])
    if skipped is None:
        raise trial.error
    skipped += [(item, item.obstacle) for item in settings if item.obstacle]
    draft.amend(warnings=tuple(dict.fromkeys(f"{item.title} is skipped: {why}" for item, why in skipped)))


class _Trial:
    """Submits one spec with different sets of settings. Each attempt first undoes the previous attempt."""

    error: StackError
    """Why the last attempt failed."""

    def __init__(self, draft: Draft, spec: Spec, submit: Callable[[Spec], None]) -> None:
        self._draft = draft
        self._spec = spec
        self._submit = submit
        self._state = draft.state
        self._steps = len(draft.steps)

    def apply_most(self, settings: list[_Setting]) -> list[tuple[_Setting, str]] | None:
        """Apply the settings that are possible, and return the others, each with the reason.

        Return None if the spec is refused both without any setting and with each single one.
        """
        if not self._attempt(settings):
            return []
        # Find a valid start: no setting, or a single one, since a route may be valid only with its port.
        for base in ([], *([item] for item in settings)):
            if not self._attempt(base):
                break
        else:
            self._attempt([item for item in settings if item.verify is None])
            return None
        applied = base
        skipped = []
        for item in (item for item in settings if item not in base):
            wanted = [other for other in settings if other is item or other in applied]
            if reason := self._attempt(wanted):
                skipped.append((item, reason))
            else:
                applied = wanted
        self._attempt(applied)
        return skipped

    def _attempt(self, settings: list[_Setting]) -> str:
        """Submit the spec with these settings. Return why the service cannot have them, or ""."""
        draft = self._draft
        spec = copy.deepcopy(self._spec)
        self._undo()
        for item in settings:
            item.edit(spec)
        try:
            self._submit(spec)
        except StackError as error:
            self._undo()
            self.error = error
            return error.error.message
        stored = draft.state.services[draft.steps[-1].id].requested
        return next(filter(None, (item.verify(draft, stored) for item in settings if item.verify)), "")

    def _undo(self) -> None:
        self._draft.state = self._state
        del self._draft.steps[self._steps :]


# ---------------------------------------------------------------- start order


def _start_order(
    _draft: Draft, view: ServiceSpec, _old: Service | None, keys: OptionalKeys
) -> Iterator[_Setting]:
    def edit(spec: Spec) -> None:
        names = {*keys.start_after, *dependencies.predecessors(view.labels)}
        spec.setdefault("Labels", {})[dependencies.ORDER_LABEL] = ",".join(sorted(names))

    if keys.start_after:
        yield _Setting("the start order", edit)


# ---------------------------------------------------------------- names


def _aliases(draft: Draft, _view: ServiceSpec, old: Service | None, keys: OptionalKeys) -> Iterator[_Setting]:
    attachments = old.view.task_template.networks if old else ()
    present = {(item.target, alias) for item in attachments for alias in item.aliases}
    for alias in keys.aliases:
        if (network := draft.state.network_named(alias.network)) is None:
            continue  # admission refuses the missing network
        title = f"the name {alias.name}"
        edit = partial(_add_alias, alias.network, alias.name)
        obstacle = ""
        if (network.id, alias.name) not in present and is_taken(
            draft.state, draft.stack.name, network, alias.name
        ):
            obstacle = f"a neighbour on network {network.name} already finds something else by that name"
        yield _Setting(title, edit, obstacle)


def _add_alias(network: str, name: str, spec: Spec) -> None:
    for attachment in spec.get("TaskTemplate", {}).get("Networks") or ():
        if attachment.get("Target") == network:
            attachment["Aliases"] = [*(attachment.get("Aliases") or ()), name]


# ---------------------------------------------------------------- platform


def _platform(draft: Draft, view: ServiceSpec, old: Service | None, keys: OptionalKeys) -> Iterator[_Setting]:
    """Yield the constraint that keeps tasks on nodes whose native platform is the key `platform`.

    The Engines of those nodes then choose the image for that platform by themselves.
    """
    if not keys.platform:
        return
    title = f"platform {keys.platform}"
    wanted = platforms.split(keys.platform)[1]
    own = view.task_template.placement.constraints

    def is_for_platform(text: str) -> bool:
        value = text.removeprefix(f"{_ARCHITECTURE}==")
        return value != text and platforms.architecture(value) == wanted

    if any(is_for_platform(text.replace(" ", "")) for text in own):
        return
    old_constraints = old.view.task_template.placement.constraints if old else ()
    if present := next(filter(is_for_platform, old_constraints), ""):
        yield _Setting(title, partial(_add_constraint, present))
        return
    nodes = [node for node in draft.state.nodes if constraints.node_matches(own, node)]
    names = [one.description.architecture for one in nodes if keys.is_native(one.description.architecture)]
    # The kernels of 32-bit machines have several names for one architecture.
    text = f"{_ARCHITECTURE}=={max(sorted(names), key=names.count, default='')}"
    obstacle = "" if names else "no node that the service may use has that architecture"
    yield _Setting(title, partial(_add_constraint, text), obstacle, _why_unplaceable)


def _add_constraint(text: str, spec: Spec) -> None:
    placement = spec.setdefault("TaskTemplate", {}).setdefault("Placement", {})
    placement["Constraints"] = [text, *(placement.get("Constraints") or ())]


def _why_unplaceable(draft: Draft, service: Service) -> str:
    """Return why the constraints would leave tasks pending or separate them from their data, or ""."""
    state = draft.state
    view = service.view
    if any(placement_warnings(state, None, service)):
        return "the nodes with that architecture cannot run all of its tasks now"
    slots = range(1, view.replicas + 1) if view.mode.api_name == "replicated" else ()
    tasks = (new_task(draft.now, state, service, slot, origin="stack") for slot in slots)
    for node in filter(None, (state.nodes.get(home_node_id(state, service, task)) for task in tasks)):
        if not constraints.node_matches(view.task_template.placement.constraints, node):
            return f"its data is on node {node_name(state, node.id)}, which has another architecture"
    return ""


# ---------------------------------------------------------------- routes


def _route_ports(
    draft: Draft, view: ServiceSpec, old: Service | None, keys: OptionalKeys
) -> Iterator[_Setting]:
    if not keys.route_port:
        return
    old_routes = old.view.routes if old else ()
    before = {route.address: route for route in old_routes if not route.redirect}
    tasks = list(draft.state.tasks_of(old.id)) if old else []
    for route in view.routes:
        if route.port or route.redirect:
            continue
        is_in_use = route.address in before and before[route.address].port == keys.route_port
        if keys.route_port in NOT_HTTP and not is_in_use:
            continue
        title = f"port {keys.route_port} for route {route.address}"
        obstacle = ""
        uses_image = route.address in before and not before[route.address].port
        for task in tasks:
            exposed = task.status.exposed_ports
            if uses_image and len(exposed) == 1 and exposed[0] != keys.route_port:
                obstacle = f"it is served on the image's port {exposed[0]}; add port= to choose one"
        edit = partial(_set_route_port, route.address, keys.route_port)
        yield _Setting(title, edit, obstacle)


def _set_route_port(address: str, port: int, spec: Spec) -> None:
    spec["Labels"][ROUTES_LABEL] = routes.format_routes(
        one._replace(port=port) if one.address == address else one for one in routes.routes_of(spec["Labels"])
    )


# ---------------------------------------------------------------- volumes_from


def _borrowing(
    draft: Draft, view: ServiceSpec, old: Service | None, keys: OptionalKeys
) -> Iterator[_Setting]:
    """Yield the settings that let tasks mount the unnamed volumes of the services in `volumes_from`.

    The spec already has those services' other mounts.
    """
    for entry in keys.volumes_from:
        lender = entry.removesuffix(":ro")
        text = next((text for text, _ in draft.stack.services if service_view(text).name == lender), "")
        if not text and draft.stack.is_partial and (deployed := draft.find_owned(SERVICE, lender)):
            text = deployed.spec
        title = f"sharing the anonymous and image volumes of {lender}"
        obstacle = ""
        if not text:
            title = f"`volumes_from: [{lender}]`"
            obstacle = "the file deploys no such service; name one that it does, or mount the volumes by name"
            if old is None:
                raise StackError("service", view.name, InvalidArgument(f"{title} is invalid: {obstacle}"))
        elif old and (obstacle := _why_apart(draft, view, old, lender)):
            # `planner.plan` catches this error, and plans again without the inherited mounts.
            if inherited.skipped(draft.state, draft.stack, view.name, obstacle):
                raise StackError("service", view.name, InvalidArgument(obstacle))
        elif view.mode.api_name.startswith("global"):
            obstacle = "a global service cannot follow them to one node"
        elif not kept.applies_to(draft.state, Service(id="", name=lender, spec=text)):
            obstacle = "each task of that service has its own; give the volumes names under `volumes`"
        yield _Setting(title, partial(_add_lender, entry), obstacle)


def _why_apart(draft: Draft, view: ServiceSpec, old: Service, name: str) -> str:
    """Return why a deployed service cannot begin to run where the service `name` has its data, or ""."""
    state = draft.state
    lender = state.service_named(name)
    if lender is None or name in parse_lenders(old.view.task_template.container.labels):
        return ""
    own, theirs = (
        home_node_id(state, one, new_task(draft.now, state, one, 1, origin="stack")) for one in (old, lender)
    )
    if (node := state.nodes.get(theirs)) is None:
        return ""
    if not constraints.node_matches(view.task_template.placement.constraints, node):
        return f"its constraints exclude node {node.hostname}, which has the data of {name}"
    if own not in ("", theirs):
        return f"its own data is not on node {node.hostname}; move that there with 'swarmpy volume move'"
    return ""


def _add_lender(entry: str, spec: Spec) -> None:
    container = spec.setdefault("TaskTemplate", {}).setdefault("ContainerSpec", {})
    labels = container.setdefault("Labels", {})
    labels[FROM_LABEL] = ",".join(filter(None, (labels.get(FROM_LABEL), entry)))


_FINDERS = (_start_order, _aliases, _borrowing, _platform, _route_ports)
