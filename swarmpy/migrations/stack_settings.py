"""Converts what 0.8.0 and earlier releases stored in place of a stack's settings.

Those releases kept the routes given with `--route` among the repository's options. They derived the other
settings by comparing a stack with its last deployment or rollback. That release's `overrides` list the
settings that it already included.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from swarmpy.model.labels import routes
from swarmpy.model.objects import Declared, Override, Release, StackSettings
from swarmpy.model.specs import service_view
from swarmpy.plan.releases import history, specs
from swarmpy.plan.settings import changes
from swarmpy.plan.settings.specs import declared_by, initial, routes_in, with_values
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState


def of_stacks(state: ClusterState) -> Iterator[Put]:
    """Store the settings of each stack that has settings, but no `StackSettings` object yet."""
    stacks = {release.stack for release in state.releases} | state.follows.rows.keys()
    for stack in sorted(stacks - state.stack_settings.rows.keys()):
        follow = state.follows.get(stack)
        labels = follow.settings.routes if follow and follow.settings else {}
        last = next((one for one in reversed(history.releases_of(state, stack)) if one.specs), None)
        if not labels and (last is None or _is_as_declared(last)):
            continue
        unchanged = initial(state, stack)
        given = [(f"{stack}_{key}", text) for key in labels for text in routes.split_routes(labels[key])]
        settings = changes.with_routes(unchanged, given)
        if last is not None:
            settings = _with_manual_changes(state, settings, last)
        if settings != unchanged:
            yield Put(settings, "settings converted")


def of_releases(state: ClusterState) -> Iterator[Put]:
    """Record in each release the settings that its specs include.

    A rollback must tell those settings from the values that came from the Compose file.
    """
    for release in state.releases:
        if release.settings is None and not _is_as_declared(release):
            empty = StackSettings(id=release.stack)
            if (settings := _with_manual_changes(state, empty, release)) != empty:
                yield Put(replace(release, settings=settings), "settings converted")


def _is_as_declared(release: Release) -> bool:
    return release.source in ("deploy", "rollback") and not release.overrides


def _with_manual_changes(state: ClusterState, settings: StackSettings, release: Release) -> StackSettings:
    if (base := history.baseline(state, release)) is None:
        return settings
    deployed = history.specs_of(state, base)
    for name, kept in sorted(history.specs_of(state, release).items()):
        own = [item for item in base.overrides if item.service == name]
        if name in deployed and (own or kept.id not in base.specs):
            text = specs.text_of(deployed[name])
            text = with_values(text, _without_overrides(declared_by(service_view(text)), own))
            settings = changes.with_edit(settings, service_view(text), service_view(specs.text_of(kept)))
    return settings


def _without_overrides(values: Declared, overrides: list[Override]) -> Declared:
    found = {route.address: route for route in routes_in(values)}
    for item in overrides:
        if item.kind == "stopped":
            values = replace(values, replicas=item.replicas)
        elif item.kind == "suspended":
            values = replace(values, suspended=False)
        elif route := found.get(item.route):
            found[item.route] = {
                "maintenance": route._replace(maintenance=False),
                "max-requests": route._replace(max_requests=item.declared),
                "deny": route._replace(deny=tuple(one for one in route.deny if one != item.value)),
            }[item.kind]
    return replace(values, routes=routes.format_routes(found.values()))
