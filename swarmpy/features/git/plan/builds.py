"""What a commit may build, from which images, and on which node. All functions raise ClusterError."""

from __future__ import annotations

from collections.abc import Mapping
from graphlib import CycleError, TopologicalSorter

import msgspec

from swarmpy.features.git.plan import dockerfile
from swarmpy.model import platforms
from swarmpy.model.errors import FailedPrecondition, InvalidArgument, Unavailable
from swarmpy.model.ids import derive_id
from swarmpy.model.images import canonical_name, registry_of
from swarmpy.model.lifecycle import NodeState, Role
from swarmpy.model.objects import BuildLimits, Image, Node, User
from swarmpy.model.specs import ContainerSpec
from swarmpy.model.streams.builds import BUILD, Base, Recipe
from swarmpy.plan import images, levels
from swarmpy.plan.access import commands, fields, specs
from swarmpy.plan.access.ownership import Owner
from swarmpy.plan.admission.validate import check_image
from swarmpy.plan.nodes.status import is_active, is_nearly_full
from swarmpy.state.cluster_state import ClusterState


class Section(msgspec.Struct, frozen=True, kw_only=True):
    """A `build` section as the loader reports it. The first of `names` is the service's image."""

    names: tuple[str, ...]
    where: str
    dockerfile: str
    target: str = ""
    platform: str = ""
    arguments: dict[str, str] = {}
    labels: dict[str, str] = {}
    extra_hosts: tuple[str, ...] = ()
    offline: bool = False
    no_cache: bool = False
    shm_size: int = 0


def choose_node(state: ClusterState, stack: str, sections: list[Section]) -> Node:
    """Return the node that builds. It stays the same, so that its cache keeps unchanged images the same.

    A stack keeps the architecture that it runs on, as another could part a service from its data.
    """
    deployed = (
        one.architecture
        for service in Owner(state, stack).own_services
        if images.find(state, service.view.task_template.container.image)
        for one in service.view.task_template.placement.platforms
    )
    wanted = {platforms.split(one.platform)[1] for one in sections if one.platform} or set(deployed)
    names = set(map(platforms.architecture, wanted))
    nodes = [one for one in state.nodes if not names or _architecture(one) in names]
    if not nodes:
        raise FailedPrecondition(f"no node can build for {', '.join(sorted(names))}: add one, or change it")
    nodes = [one for one in nodes if one.role is Role.WORKER] or nodes
    ready = [one for one in nodes if one.status.state is NodeState.READY and is_active(one)]
    if not (able := [one for one in ready if levels.node_level(one.description) >= BUILD.level]):
        role = "worker" if nodes[0].role is Role.WORKER else "node"
        raise Unavailable(f"no {role} that could build is ready, active and at version 0.4.0 or later")
    return min(able, key=lambda one: (is_nearly_full(one), derive_id(stack, one.id)))


def _architecture(node: Node) -> str:
    return platforms.architecture(node.description.architecture)


def _arguments(section: Section, node: Node) -> dict[str, str]:
    """Add the arguments about the platform that BuildKit would define."""
    values = {"OS": "linux", "ARCH": _architecture(node), "PLATFORM": f"linux/{_architecture(node)}"}
    native = {side + key: value for side in ("BUILD", "TARGET") for key, value in values.items()}
    return {key: value for key, value in native.items() if key in section.dockerfile} | section.arguments


def _parse(section: Section, stack: str, node: Node) -> dockerfile.Dockerfile:
    try:
        return dockerfile.rewrite(section.dockerfile, stack, _arguments(section, node), section.target)
    except ValueError as error:
        raise InvalidArgument(f"{section.where}: cannot use the Dockerfile: {error}") from None


def order(state: ClusterState, user: User, sections: list[Section], node: Node) -> list[int]:
    """Check every name and base image, and return the indexes of the sections, base images first."""
    stack = user.stacks[0]
    owner = Owner(state, stack)
    own = {canonical_name(name): index for index, one in enumerate(sections) for name in one.names}
    graph: dict[int, list[int]] = {}
    for index, section in enumerate(sections):
        graph[index] = []
        for name in section.names:
            check_image(name)
        commands.pushing_stack(state, user, section.names[0])  # its other names may stay within the commit
        for base in _parse(section, stack, node).bases:
            check_image(base)
            if own.get(canonical_name(base), index) != index:
                graph[index].append(own[canonical_name(base)])
            elif needs := fields.needs(owner, ContainerSpec(image=base)):
                subject = f"{section.where}: building from {base}"
                raise specs.refusal(stack, [need._replace(field=subject) for need in needs])
    try:
        return list(TopologicalSorter(graph).static_order())
    except CycleError:
        raise InvalidArgument("the stack's images are built from each other: break the cycle") from None


def recipe(
    state: ClusterState,
    stack: str,
    section: Section,
    node: Node,
    built: Mapping[str, Image],
    logins: Mapping[str, str],
    limits: BuildLimits,
) -> Recipe:
    """Return what the node is to build. `built` has the commit's images so far, by name."""
    parsed = _parse(section, stack, node)
    bases = []
    for name in parsed.bases:
        image = built.get(canonical_name(name)) or images.find(state, name) or images.find_by_id(state, name)
        if image is not None and image.variants:
            ids = {variant.platform: variant.id for variant in image.variants}
            if (platform := platforms.best(list(ids), node.description.architecture)) is None:
                raise FailedPrecondition(f"{section.where}: {name} is not for {_architecture(node)}: push it")
            image = state.images[ids[platform]]
        bases.append(
            Base(reference=name, image=image, auth="" if image else logins.get(registry_of(name), ""))
        )
    return Recipe(
        preamble="\n".join(parsed.preamble),
        bases=tuple(bases),
        body="\n".join(parsed.body),
        arguments=_arguments(section, node),
        labels=section.labels,
        extra_hosts=section.extra_hosts,
        offline=section.offline,
        no_cache=section.no_cache,
        shm_size=section.shm_size,
        limits=limits,
    )
