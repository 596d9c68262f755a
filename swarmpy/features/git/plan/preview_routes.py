"""Gives a preview the routes that `--route` gave its parent stack.

The routes still have the parent's hosts here. `preview_specs` replaces them later.
"""

from msgspec.structs import replace

from swarmpy.features.git.plan.deployment import Json
from swarmpy.features.stacks.plan.settings import stored
from swarmpy.model.labels import routes
from swarmpy.model.objects import Follow, StackSettings
from swarmpy.model.specs import compact_json, service_view
from swarmpy.plan.settings import specs
from swarmpy.state.cluster_state import ClusterState


def inherited(state: ClusterState, preview: Follow) -> StackSettings:
    """Return the parent's stored routes, pointed at the preview's services and without `maintenance`."""
    settings = stored.of(state, preview.parent)
    given = {}
    for address, key in stored.routed(settings).items():
        setting = settings.routes[address]
        flags = {name: values for name, values in setting.options.items() if name != "maintenance"}
        given[address] = replace(setting, service=f"{preview.id}_{key}", options=flags)
    kept = {address: one for address, one in settings.protections.items() if address in given}
    return StackSettings(id=preview.id, routes=given, protections=kept)


def apply(settings: StackSettings, services: list[Json]) -> None:
    """Merge the inherited routes into the specs' labels, in place.

    Each label still names the protections that its routes lift explicitly. Otherwise the preview would keep
    those protections.
    """
    if not (settings.routes or settings.protections):
        return
    texts = {spec["Name"]: compact_json(spec) for spec in services}
    settings, merged = specs.apply(ClusterState(), settings, texts, "commit")
    lifts = {key: one for spec in services for key, one in routes.lifts_of(spec["Labels"]).items()}
    for address, setting in settings.routes.items():
        named = {*setting.options, *settings.protections.get(address, ())}
        lifts[address] = [key for key in routes.PROTECTIONS if key in named]
    for spec in services:
        spec["Labels"].pop(routes.LABEL, None)
        if found := routes.routes_of(service_view(merged[spec["Name"]]).labels):
            spec["Labels"][routes.LABEL] = routes.format_routes(found, lifts)
