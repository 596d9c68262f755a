"""Reads and writes a stack's settings, and migrates what version 0.8.0 stored in their place.

That version kept routes with the repository's options, and found other settings by comparing a stack with its
last deployment or rollback. Their migration is stored with the stack's first change once the gate is open.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from swarmpy.features.stacks.plan.settings import changes
from swarmpy.model import codec
from swarmpy.model.errors import InvalidArgument, Unavailable
from swarmpy.model.labels import routes
from swarmpy.model.objects import Declared, Override, Release, StackSettings
from swarmpy.model.specs import service_view
from swarmpy.plan.levels import gate_is_open
from swarmpy.plan.releases import history, specs
from swarmpy.plan.settings.specs import declared_by, initial, routes_in, with_values
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState

MAX_BYTES = 128 * 1024
"""Limit for a stack's settings, which each release writes to the Raft log."""


def of(state: ClusterState, stack: str) -> StackSettings:
    """Return a stack's settings."""
    if (found := state.stack_settings.get(stack)) is not None:
        return found
    settings = initial(state, stack)
    follow = state.follows.get(stack)
    if follow and follow.settings:
        labels = follow.settings.routes.items()
        given = ((f"{stack}_{key}", text) for key, label in labels for text in routes.split_routes(label))
        settings = changes.with_routes(settings, given)
    last = next((one for one in reversed(history.releases_of(state, stack)) if one.specs), None)
    return _with_manual_changes(state, settings, last) if last else settings


def of_release(state: ClusterState, release: Release) -> StackSettings:
    """Return the settings that a release's specs include."""
    return release.settings or _with_manual_changes(state, StackSettings(id=release.stack), release)


def routed(settings: StackSettings) -> dict[str, str]:
    """Return by address the key in the Compose file of each service that has a route from `--route`."""
    given = settings.routes.items()
    return {address: one.service.removeprefix(f"{settings.id}_") for address, one in given if one.replaces}


def put(state: ClusterState, settings: StackSettings) -> list[Put]:
    """Return the change that stores settings which were made from those in `state`. Raises ClusterError."""
    old = state.stack_settings.get(settings.id)
    if old is not None and old.version != settings.version:
        raise Unavailable(f"the settings of stack {settings.id} have changed meanwhile: try again")
    if len(codec.encode(settings)) > MAX_BYTES:
        raise InvalidArgument(
            f"the settings of stack {settings.id} exceed {MAX_BYTES >> 10} KiB: end some that 'swarmpy "
            f"stack settings {settings.id}' lists"
        )
    return [Put(settings, "settings changed")] if settings != old and gate_is_open(state) else []


def after_removal(state: ClusterState, stack: str) -> list[Change]:
    """Return the change that deletes a removed stack's settings. With a repository, it keeps its routes."""
    settings = state.stack_settings.get(stack)
    follow = state.follows.get(stack)
    if settings is None:
        return []
    if follow and (follow.settings or follow.parent):
        return [Put(replace(settings, replicas={}, suspended=(), declared={}), "stack removed")]
    return [Delete("stack-setting", stack, "stack removed")]


def differ(state: ClusterState, settings: StackSettings | None) -> bool:
    """Return whether a deployment needs a release for its settings alone."""
    return settings is not None and gate_is_open(state) and settings != of(state, settings.id)


def attached(state: ClusterState, release: Release, settings: StackSettings | None) -> Release:
    """Return a new release with the settings that it is going to store."""
    if settings is None or gate_is_open(state):
        return replace(release, settings=settings)
    return replace(release, overrides=tuple(_as_overrides(settings)))


def baseline(state: ClusterState, release: Release) -> Release | None:
    """Return the last deployment or rollback up to this release."""
    earlier = (
        one for one in reversed(history.releases_of(state, release.stack)) if one.number <= release.number
    )
    return next((one for one in earlier if one.specs and one.source in ("deploy", "rollback")), None)


def _with_manual_changes(state: ClusterState, settings: StackSettings, release: Release) -> StackSettings:
    if (base := baseline(state, release)) is None:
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


def _as_overrides(settings: StackSettings) -> Iterator[Override]:
    """Yield the settings that version 0.8.0 can keep."""
    for name, declared in settings.declared.items():
        if settings.replicas.get(name) == 0:
            yield Override(service=name, kind="stopped", replicas=declared.replicas or 0)
        if name in settings.suspended:
            yield Override(service=name, kind="suspended")
        in_file = {route.address: route for route in routes_in(declared)}
        for address, setting in settings.routes.items():
            if address not in in_file and setting.service != name:
                continue
            item = Override(service=name, kind="maintenance", route=address)
            if setting.options.get("maintenance"):
                yield item
            if (limit := setting.options.get("max-requests")) is not None:
                old = in_file[address].max_requests if address in in_file else 0
                yield replace(item, kind="max-requests", value="".join(limit) or "0", declared=old)
            networks = (one for one in setting.options.get("deny", ()) if one != routes.NONE)
            yield from (replace(item, kind="deny", value=one) for one in networks)
