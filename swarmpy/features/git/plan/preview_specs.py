"""Changes a commit's specs so that its preview refers to its own parts, and to none of production's."""

from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from swarmpy.features.git.plan import preview_hosts, previews
from swarmpy.features.git.plan.builds import Section
from swarmpy.features.git.plan.deployment import Json, deployed_specs
from swarmpy.features.stacks.plan.copies import references
from swarmpy.model.errors import InvalidArgument
from swarmpy.model.labels import NAMESPACE_LABEL, routes, snapshots
from swarmpy.model.objects import Follow
from swarmpy.plan.access.ownership import Owner, specs_of
from swarmpy.state.cluster_state import ClusterState

MAX_HOSTS = 50


def confine(
    now: int, state: ClusterState, preview: Follow, services: list[Json], sections: list[Section]
) -> Iterator[str]:
    """Change the specs and builds in place, and yield a note on what is left out. Raises InvalidArgument."""
    hosts = preview_hosts.assign(preview.host, services, deployed_specs(state, preview.id).values())
    _check_hosts(state, preview, set(hosts.values()))
    names = {
        references.original_name(preview.parent, preview.id, spec).lower(): spec["Name"] for spec in services
    }
    yield from _move_routes(now, state, preview, services, hosts, names)
    addresses = references.fixed_addresses(services)
    for spec in services:
        references.replace_hosts(spec["TaskTemplate"]["ContainerSpec"], hosts)
        references.take_original_name(preview.parent, preview.id, spec)
        references.await_own_services(spec["Labels"], names)
        _leave_out_of_snapshots(preview, spec)
        yield from references.close(spec, "preview")
        yield from references.drop_addresses(spec, addresses, "preview")
    for index, section in enumerate(sections):
        arguments = {key: references.replace_in(text, hosts) for key, text in section.arguments.items()}
        labels = references.without_proxy_labels(section.labels)
        sections[index] = replace(section, arguments=arguments, labels=labels)


def _check_hosts(state: ClusterState, preview: Follow, hosts: set[str]) -> None:
    """Raise InvalidArgument if a preview has too many hosts, or one that is taken.

    The preview is granted these hosts, so none may be another stack's.
    """
    if len(hosts) > MAX_HOSTS:
        raise InvalidArgument(f"a preview can have at most {MAX_HOSTS} hosts: remove some from `x-routes`")
    others = Owner(state, preview.id).other_services
    taken = {route.host for item in others for spec in specs_of(item) for route in spec.routes}
    if conflicts := hosts & taken - {preview.host}:
        raise InvalidArgument(f"another stack serves {min(conflicts)}: rename the branch")


def _move_routes(
    now: int,
    state: ClusterState,
    preview: Follow,
    services: list[Json],
    hosts: Mapping[str, str],
    names: Mapping[str, str],
) -> Iterator[str]:
    listed = [routes.routes_of(spec.setdefault("Labels", {})) for spec in services]
    tls = {hosts[route.host]: route.tls for found in listed for route in found}
    public = [host for host, mode in tls.items() if mode in (routes.AUTO, routes.SECRET)]
    public.sort(key=lambda host: host != preview.host)
    allowed = previews.with_certificates(now, state, public)
    for host in public:
        tls[host] = routes.AUTO
        if host not in allowed:
            tls[host] = routes.INTERNAL
            limit = previews.WEEKLY_CERTIFICATES
            yield f"previews have had {limit} certificates this week: {host} has tls=internal"

    def moved(route: routes.Route) -> routes.Route:
        host = hosts[route.host]
        redirect = hosts.get(route.redirect, route.redirect)
        route = references.ask_own_service(route, names, hosts)
        return route._replace(host=host, tls=tls[host], secret="", redirect=redirect)

    for spec, found in zip(services, listed, strict=True):
        named = routes.lifts_of(spec["Labels"])
        lifts = {moved(route).address: named[route.address] for route in found}
        spec["Labels"].pop(routes.LABEL, None)
        if found:
            spec["Labels"][routes.LABEL] = routes.format_routes(map(moved, found), lifts)


def _leave_out_of_snapshots(preview: Follow, spec: Json) -> None:
    spec["Labels"].pop(snapshots.COMMAND_LABEL, None)
    for mount in spec["TaskTemplate"]["ContainerSpec"].get("Mounts", ()):
        if mount.get("Type", "volume") == "volume":
            own = {NAMESPACE_LABEL: preview.id, snapshots.VOLUME_LABEL: "false"}
            options = mount.setdefault("VolumeOptions", {})
            options["Labels"] = options.get("Labels", {}) | own
