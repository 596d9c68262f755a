"""Gives a preview the routes that `--route` gave its parent, before their hosts are replaced by its own."""

from msgspec.structs import replace

from swarmpy.features.git.plan.deployment import Json
from swarmpy.features.stacks.plan.settings import stored
from swarmpy.model.labels import routes
from swarmpy.model.objects import Follow, StackSettings
from swarmpy.model.specs import compact_json, service_view
from swarmpy.plan.settings import specs
from swarmpy.state.cluster_state import ClusterState


def inherited(state: ClusterState, preview: Follow) -> StackSettings:
    """Return those routes, for the preview's services. Production's maintenance is not among them."""
    settings = stored.of(state, preview.parent)
    given = {}
    for address, key in stored.routed(settings).items():
        setting = settings.routes[address]
        flags = {name: values for name, values in setting.options.items() if name != "maintenance"}
        given[address] = replace(setting, service=f"{preview.id}_{key}", options=flags)
    kept = {address: one for address, one in settings.protections.items() if address in given}
    return StackSettings(id=preview.id, routes=given, protections=kept)


def apply(settings: StackSettings, services: list[Json]) -> None:
    """Change the specs in place. They go on naming what is lifted, or the preview would keep that."""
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
