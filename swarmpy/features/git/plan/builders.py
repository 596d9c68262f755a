"""Which nodes may build a stack's images, and which of them can. Functions raise ClusterError."""

import re
from collections.abc import Mapping, Sequence

from swarmpy.features.git.plan.dockerfile import BUILD_ELSEWHERE, BUILDKIT_ENGINE, Need
from swarmpy.model import platforms
from swarmpy.model.errors import ClusterError, FailedPrecondition, Unavailable
from swarmpy.model.ids import derive_id
from swarmpy.model.lifecycle import NodeState, Role
from swarmpy.model.objects import Node
from swarmpy.plan import images
from swarmpy.plan.access.ownership import Owner
from swarmpy.plan.nodes.status import is_active, is_nearly_full
from swarmpy.state.cluster_state import ClusterState

MAX_NAMED = 3
"""The nodes that a message names."""


def candidates(state: ClusterState, stack: str, wanted_platforms: Sequence[str]) -> list[Node]:
    """Return the nodes that may build, the best first. The order stays the same, so that caches are used.

    All have one architecture. A stack keeps the one that it runs on, as another could part a service from its
    data. A build runs a commit's code, so a manager builds only for an architecture without workers.
    """
    deployed = (
        one.architecture
        for service in Owner(state, stack).own_services
        if images.find(state, service.view.task_template.container.image)
        for one in service.view.task_template.placement.platforms
    )
    wanted = {platforms.split(one)[1] for one in wanted_platforms if one} or set(deployed)
    names = set(map(platforms.architecture, wanted))
    nodes = [one for one in state.nodes if not names or architecture(one) in names]
    if not nodes:
        raise FailedPrecondition(f"no node can build for {', '.join(sorted(names))}: add one, or change it")
    nodes = [one for one in nodes if one.role is Role.WORKER] or nodes
    nodes.sort(key=lambda one: (not is_available(one), is_impaired(one), derive_id(stack, one.id)))
    best = (worth_asking(nodes, None) or nodes)[0]
    return [one for one in nodes if architecture(one) == architecture(best)]


def architecture(node: Node) -> str:
    """Return a node's architecture as images name it."""
    return platforms.architecture(node.description.architecture)


def worth_asking(nodes: Sequence[Node], need: Need | None) -> list[Node]:
    """Return the candidates with an Engine for BuildKit. Without a `need`, health comes first."""
    found = [one for one in nodes if is_available(one) and not version_problem(one, need)]
    return [one for one in found if need or is_impaired(one) == is_impaired(nodes[0])]


def classic_node(nodes: Sequence[Node]) -> Node:
    """Return the candidate whose classic builder is used."""
    if not is_available(nodes[0]):
        raise Unavailable(f"no {_kind(nodes)} that could build is ready, active and healthy")
    return nodes[0]


def refusal(nodes: Sequence[Node], where: str, need: Need, answers: Mapping[str, str]) -> ClusterError:
    """Return the error if no candidate has offered BuildKit. `answers` has their problems by node ID.

    The commit waits if one that has not answered might do.
    """
    problems = [(one.hostname, version_problem(one, need) or answers.get(one.id)) for one in nodes]
    start = f"{where}: {need.what} of the Dockerfile needs BuildKit"
    if absent := [name for name, problem in problems if not problem]:
        return Unavailable(f"{start}: waiting for {' or '.join(absent[:MAX_NAMED])} to be ready and active")
    listed = "; ".join(f"{name} {problem}" for name, problem in problems[:MAX_NAMED])
    return FailedPrecondition(
        f"{start}, and no {_kind(nodes)} can build it. {listed}. One is enough; or {BUILD_ELSEWHERE}"
    )


def engine_problem(version: str, needed: tuple[int, int]) -> str:
    """Return what to install if an Engine is too old, to follow the node's name, or ""."""
    if tuple(map(int, re.findall(r"\d{1,9}", version)[:2])) >= needed:
        return ""
    return f"has Docker Engine {version[:40]}: install {needed[0]}.{needed[1]} or later, with buildx"


def version_problem(node: Node, need: Need | None) -> str:
    """Return why a node's Engine is too old for BuildKit, as text to follow the node's name, or ""."""
    if not node.description.engine_version:  # its Engine has not answered yet
        return ""
    return engine_problem(node.description.engine_version, need.engine if need else BUILDKIT_ENGINE)


def is_available(node: Node) -> bool:
    """Return whether a node can build now. One with a failed disk or a hung Engine cannot."""
    return node.status.state is NodeState.READY and is_active(node) and not node.description.problem


def is_impaired(node: Node) -> bool:
    """Return whether a node should build only if no other can."""
    return is_nearly_full(node) or bool(node.description.conditions)


def _kind(nodes: Sequence[Node]) -> str:
    return "worker" if nodes[0].role is Role.WORKER else "node"
