"""Plans the release of a loaded commit, with the checks of a deployer's `stack deploy`."""

import base64
from collections.abc import Collection, Container, Iterator
from dataclasses import replace
from functools import partial
from typing import Any

import msgspec

from swarmpy.features.git.plan import manual, paths, replacements
from swarmpy.features.stacks.plan import access, port_ranges, temporary
from swarmpy.features.stacks.plan import deploy as stacks
from swarmpy.features.stacks.plan.deploy.model import File, FileKind, render_step
from swarmpy.features.stacks.plan.label_routes.choice import with_outcome
from swarmpy.features.stacks.plan.label_routes.conversion import Outcome
from swarmpy.features.stacks.plan.obstacles import Obstacles
from swarmpy.features.stacks.plan.predecessor import Predecessor
from swarmpy.features.stacks.plan.settings import stored
from swarmpy.model import step_report
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.images import LABEL, PUSHED, canonical_name, pinned_id, registry_of
from swarmpy.model.labels import BUILT_LABEL, ROUTES_LABEL
from swarmpy.model.objects import Build, Follow, Image, User
from swarmpy.model.specs import NetworkSpec, ServiceSpec, compact_json, normalize_keys, parse_spec
from swarmpy.plan import images
from swarmpy.plan.access.ownership import Owner
from swarmpy.plan.declaration import AdmitStep
from swarmpy.plan.releases import history
from swarmpy.state.cluster_state import ClusterState

Json = dict[str, Any]


class Request(msgspec.Struct, frozen=True, rename="pascal"):
    """The objects of a commit. Pinning changes the specs of `services` in place."""

    networks: tuple[Json, ...] = ()
    secrets: tuple[Json, ...] = ()
    configs: tuple[Json, ...] = ()
    services: list[Json] = msgspec.field(default_factory=list)
    declared: frozenset[str] = frozenset()
    binds: dict[str, stacks.Bind] = msgspec.field(default_factory=dict)
    optional: dict[str, stacks.OptionalKeys] = msgspec.field(default_factory=dict)
    files: tuple[str, ...] = ()
    """The Compose files, relative to the project's folder."""
    variables: tuple[str, ...] = ()
    tag_variables: dict[str, str] = msgspec.field(default_factory=dict)
    """By service name, the variable that its image's tag comes from."""
    locations: dict[str, str] = msgspec.field(default_factory=dict)
    """`KIND/NAME` to `FILE:LINE`."""
    needed: frozenset[str] = frozenset()
    """For `swarmpy run`, the names of the services that the requested service depends on."""


def deployer(state: ClusterState, follow: Follow) -> User:
    """Return the user whose permissions apply to the stack's commits. Raises FailedPrecondition."""
    user = state.users.get(follow.user_id)
    if user is None or (user.role, user.stacks) != ("deployer", (follow.id,)):
        remedy = f"unfollow {follow.id}" if follow.parent else f"follow {follow.id}"
        raise FailedPrecondition(f"user git@{follow.id} was removed or changed: run 'swarmpy stack {remedy}'")
    return user


def deployed_specs(state: ClusterState, stack: str) -> dict[str, Json]:
    """Return the specs of the stack's services by name."""
    return {item.name: parse_spec(item.requested.spec) for item in Owner(state, stack).own_services}


def routed_services(owner: Owner, specs: list[Json]) -> set[str]:
    """Return the names of the services that have a route, in these specs or in the stack's settings."""
    from_flags = {one.service for one in stored.of(owner.state, owner.stack).routes.values() if one.service}
    return from_flags | {spec["Name"] for spec in specs if ROUTES_LABEL in spec.get("Labels", {})}


def image_of(spec: Json) -> str:
    """Return a spec's image."""
    return str(spec["TaskTemplate"]["ContainerSpec"]["Image"])


def auth_for(state: ClusterState, logins: dict[str, str], spec: Json, stack: str) -> str:
    """Return the registry credentials for a spec's image.

    The stack's login for that registry comes first. Without one, the credentials that the deployed service
    has stored for the same repository are used.
    """
    old = state.service_named(spec["Name"])
    key = old.id if old and history.stack_of(old) == stack else ""
    stored = images.stored_auth(state, key, image_of(spec), same_repository=True)
    return logins.get(registry_of(image_of(spec))) or stored


def pin(spec: Json, digest: str, platforms: list[dict[str, str]] | None) -> None:
    """Give a spec's image its digest, and its placement the platforms, as Docker's clients do."""
    template = spec["TaskTemplate"]
    if "@" not in image_of(spec):
        template["ContainerSpec"]["Image"] = f"{canonical_name(image_of(spec))}@{digest}"
    if platforms:
        template["Placement"] = {**template.get("Placement", {}), "Platforms": platforms}


def placement_of(platforms: list[dict[str, str]]) -> list[dict[str, str]]:
    """Convert the platforms from a registry to those of a placement.

    For "arm", the architecture is left out, so that it matches any.
    """
    pairs = ((one.get("architecture", ""), one.get("os", "")) for one in platforms)
    known = (pair for pair in pairs if "unknown" not in pair)
    return [
        {"OS": system} if name == "arm" else {"Architecture": name, "OS": system} for name, system in known
    ]


def is_built(spec: Json, names: Container[str]) -> bool:
    """Return whether a spec runs one of the images that its commit builds, given their canonical names."""
    return "@" not in image_of(spec) and canonical_name(image_of(spec)) in names


def pin_built(spec: Json, image: Image) -> None:
    """Make a spec run an image that its commit has built."""
    pin(spec, image.digest, [{"Architecture": image.architecture, "OS": image.os}])
    container = spec["TaskTemplate"]["ContainerSpec"]
    container["Labels"] = {**container.get("Labels", {}), LABEL: PUSHED}
    spec["Labels"] = {**spec.get("Labels", {}), BUILT_LABEL: image.digest}


def keep_deployed(spec: Json, old: Json | None) -> None:
    """Keep the digest of an image whose name is unchanged, so that a registry's outage restarts nothing."""
    if old and canonical_name(image_of(old)) == canonical_name(image_of(spec)) and pinned_id(image_of(old)):
        platforms = old["TaskTemplate"].get("Placement", {}).get("Platforms")
        pin(spec, f"sha256:{pinned_id(image_of(old))}", platforms)


def assume_same_image(spec: Json, old: Json | None) -> None:
    """Give a spec the digest and the image labels of the deployed spec, if the image's name is unchanged.

    This is for --plan, which neither builds images nor asks a registry.
    """
    keep_deployed(spec, old)
    if old is None or image_of(spec) != image_of(old):
        return
    containers = [one["TaskTemplate"]["ContainerSpec"] for one in (spec, old)]
    for (new, earlier), key in (((spec, old), BUILT_LABEL), (containers, LABEL)):
        if key in earlier.get("Labels", {}):
            new["Labels"] = {**new.get("Labels", {}), key: earlier["Labels"][key]}


def release_message(build: Build, subject: str) -> str:
    """Return the commit's subject and, if it is deployed again, the reason."""
    if build.head:
        return f"{subject} (new variables)"
    return f"{subject} (new images)" if build.for_images else subject


def _file(kind: FileKind, body: Json) -> File:
    spec = {key: value for key, value in body.items() if key != "Data"}
    return kind, compact_json(spec), base64.b64decode(body.get("Data", ""))


def checked_stack(
    state: ClusterState,
    user: User,
    request: Request,
    logins: dict[str, str],
    obstacles: Obstacles | None = None,
    built: Collection[str] = (),
    build: Build | None = None,
    from_compose: tuple[Outcome, Predecessor] | None = None,
) -> stacks.Stack:
    """Return the planner's input. What the files no longer have is pruned.

    Raises one StackError for all that is missing; see `access.prepare`.
    """
    name = user.stacks[0]
    labels, predecessor = from_compose or (None, None)
    stack = stacks.Stack(
        name,
        tuple(compact_json(normalize_keys(NetworkSpec, item)) for item in request.networks),
        (
            *(_file("secret", one) for one in request.secrets),
            *(_file("config", one) for one in request.configs),
        ),
        tuple(
            (compact_json(normalize_keys(ServiceSpec, spec)), logins.get(registry_of(image_of(spec)), ""))
            for spec in request.services
        ),
        prune=True,
        prune_files=True,
        declared=request.declared,
        binds=request.binds,
        optional=request.optional,
        user=user,
    )
    obstacles = obstacles or Obstacles(name, request.locations)
    stack = paths.resolve(state, stack, obstacles)
    if labels is not None:
        stack = with_outcome(stack, labels)
    stack = port_ranges.with_free_ports(state, stack)
    if build and build.run:
        obstacles.check()
        stack = temporary.narrowed(state, stack, f"{name}_{build.run}", request.needed)
        return access.prepare(state, user, stack, obstacles, built)
    stack = replace(stack, replaced_sources=replacements.sources_to_inspect(state, stack))
    try:
        stack = manual.with_settings(state, stack, build) if build else stack
    except stacks.StackError:
        obstacles.check()  # the loader's message for a missing service says more
        raise
    if predecessor is not None:
        stack = predecessor.adapted(state, stack)
    return access.prepare(state, user, stack, obstacles, built)


def plan(
    state: ClusterState, stack: stacks.Stack, seed: str, survey: stacks.Survey, admit: AdmitStep
) -> list[stacks.Step]:
    """Return the steps of the deployment. Raises StackError."""
    if not stack.is_partial:
        replacements.check(state, stack, survey)
    planner = partial(stacks.plan, state.at, state, seed=seed, survey=survey, admit=admit)
    return access.checked_plan(state, stack, planner)


def report(stack: str, request: Request, steps: list[stacks.Step]) -> Iterator[str]:
    """Yield the lines that `stack deploy` prints about these steps."""
    rendered = list(map(render_step, steps))
    for step in rendered:
        where = step_report.location_prefix(request.locations, step)
        for warning in step["warnings"]:
            yield f"Warning: {where}{step_report.with_subject(step, warning)}"
    yield from step_report.actions(rendered)
    yield from step_report.outcome(stack, rendered)
