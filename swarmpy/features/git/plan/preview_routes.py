"""Gives a preview the protections of its parent stack, and the routes that `--route` gave that stack.

The routes still have the parent's hosts here. `preview_specs` replaces them later.
"""

from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from swarmpy.features.git.plan import status
from swarmpy.features.git.plan.deployment import Json
from swarmpy.features.stacks.plan.settings import stored
from swarmpy.model import commands as c
from swarmpy.model.audit import Caller
from swarmpy.model.labels import routes
from swarmpy.model.objects import Follow, RouteOptions, RouteSetting, StackSettings
from swarmpy.model.specs import compact_json, service_view
from swarmpy.plan.declaration import Admitted
from swarmpy.plan.releases.history import stack_of
from swarmpy.plan.settings import specs
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState


def inherited(state: ClusterState, preview: Follow) -> StackSettings:
    """Return the parent's routes and protections, for the preview's services and without `maintenance`."""
    settings = stored.of(state, preview.parent)
    given = {key: RouteSetting(options=_refusing(one.options)) for key, one in settings.routes.items()}
    kept = {address: _refusing(one) for address, one in settings.protections.items()}
    for address, key in stored.routed(settings).items():
        setting = settings.routes[address]
        flags = {name: values for name, values in setting.options.items() if name != "maintenance"}
        given[address] = replace(setting, service=f"{preview.id}_{key}", options=flags)
        kept[address] = settings.protections.get(address, {})
    return StackSettings(
        id=preview.id,
        routes={address: one for address, one in given.items() if one.service or one.options},
        protections={address: one for address, one in kept.items() if one},
    )


def _refusing(options: RouteOptions) -> RouteOptions:
    """Return the protections among the options, without those that are lifted."""
    return {key: values for key, values in options.items() if key in routes.PROTECTIONS and values}


def parent_hosts(state: ClusterState, preview: Follow) -> dict[str, tuple[str, ...]]:
    """Return by the preview's name for each service its hosts in production, protected ones first."""
    found = {}
    for name, spec in specs.running_specs(state, preview.parent).items():
        served = sorted(
            (one for one in spec.routes if not one.redirect), key=lambda one: not one.is_protected
        )
        found[preview.id + name.removeprefix(preview.parent)] = tuple(
            dict.fromkeys(one.host for one in served)
        )
    return found


def with_redeployment(
    now: int, state: ClusterState, command: c.AnyCommand, admitted: Admitted, _caller: Caller | None
) -> Admitted:
    """Deploy a stack's previews again if the update of a service changes what they inherit."""
    service = state.services.get(command.service) if isinstance(command, c.UpdateService) else None
    stack = stack_of(service) if service else ""
    if stack not in state.follows or not (found := status.previews_of(state, stack)):
        return admitted
    changes, result = admitted
    after = state.with_changes(changes, at=now)
    stale = (after.follows[one.id] for one in found if inherited(state, one) != inherited(after, one))
    return [*changes, *(Put(replace(one, redeploy=True), "routes changed") for one in stale)], result


def apply(settings: StackSettings, services: list[Json], hosts: Mapping[str, Sequence[str]]) -> None:
    """Merge the inherited routes into the specs' labels, in place. `hosts` is the result of `parent_hosts`.

    Each label still names the protections that its routes lift explicitly. Otherwise the preview would keep
    those protections.
    """
    if not (settings.routes or settings.protections):
        return
    known = {host for listed in hosts.values() for host in listed}
    for spec in services:
        written = dict.fromkeys(one.host for one in routes.routes_of(spec["Labels"]) if not one.redirect)
        replaced = [host for host in hosts.get(spec["Name"], ()) if host not in written]
        for host in written:
            if replaced and host not in known:
                settings = _also_for(host, replaced, settings)
    texts = {spec["Name"]: compact_json(spec) for spec in services}
    settings, merged = specs.apply(ClusterState(), settings, texts, "commit")
    lifts = {key: one for spec in services for key, one in routes.lifts_of(spec["Labels"]).items()}
    for address, setting in settings.routes.items():
        named = {*setting.options, *settings.protections.get(address, ()), *lifts.get(address, ())}
        lifts[address] = [key for key in routes.PROTECTIONS if key in named]
    for spec in services:
        spec["Labels"].pop(routes.LABEL, None)
        if found := routes.routes_of(service_view(merged[spec["Name"]]).labels):
            spec["Labels"][routes.LABEL] = routes.format_routes(found, lifts)


def _also_for(host: str, replaced: Sequence[str], settings: StackSettings) -> StackSettings:
    """Give a host that only the preview has, as by a variable, the protections of the one it replaces."""
    source = max(replaced, key=lambda one: one.partition(".")[0] == host.partition(".")[0])
    given = dict(settings.routes)
    kept = dict(settings.protections)
    for address in {*given, *kept}:
        if address.partition("/")[0] != source:
            continue
        moved = host + address.removeprefix(source)
        if address in given:
            given.setdefault(moved, RouteSetting(options=_refusing(given[address].options)))
        kept[moved] = _refusing(kept.get(address, {})) | kept.get(moved, {})
    return replace(settings, routes=given, protections=kept)
