"""Keeps the restrictions that were set by hand on a stack's routes when it is rolled back."""

from swarmpy.features.stacks.plan.deploy.routes import declared_route
from swarmpy.model.kinds import SERVICE
from swarmpy.model.labels import routes
from swarmpy.model.specs import compact_json, parse_spec, service_view
from swarmpy.plan.lookup.stacks import owned
from swarmpy.plan.releases.route_protection import access_losses
from swarmpy.state.cluster_state import ClusterState


def keep(
    state: ClusterState, stack: str, texts: dict[str, str]
) -> tuple[dict[str, str], dict[str, list[str]]]:
    """Return the specs `texts` with each such restriction that they would loosen, and notes by service."""
    restored = {name: service_view(text).routes for name, text in texts.items()}
    services = {route: name for name, found in restored.items() for route in found}
    texts = dict(texts)
    notes: dict[str, list[str]] = {}
    for old in (route for one in owned(state, SERVICE, stack) for route in one.requested.view.routes):
        new = routes.serving(list(services), old)
        if new is None or old.redirect or new.redirect:
            continue
        name = services[new]
        kept = new._replace(host=old.host, path=old.path)
        for key in access_losses(old, new):
            field = key.replace("-", "_")
            if getattr(old, field) != getattr(declared_route(state, stack, old), field):
                kept = kept._replace(**{field: getattr(old, field)})
                texts[name] = _with_route(texts[name], kept)
                notes.setdefault(name, []).append(
                    f"route {old.address} keeps its {key}, which was set by hand: 'swarmpy service update "
                    f"--route-add {old.address},{key}={routes.RESTRICTIONS[key]} {name}' lifts it"
                )
    return texts, notes


def _with_route(text: str, route: routes.Route) -> str:
    spec = parse_spec(text)
    by_address = {one.address: one for one in routes.routes_of(spec["Labels"])}
    by_address[route.address] = route
    spec["Labels"][routes.LABEL] = routes.format_routes(by_address.values())
    return compact_json(spec)
