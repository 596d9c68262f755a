"""Standby images: which node keeps a service's image, so that a failover needs no registry."""

import zlib
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import cache
from itertools import filterfalse

from msgspec.structs import replace

from swarmpy.model.images import pushed_id
from swarmpy.model.lifecycle import Role, TaskState
from swarmpy.model.objects import Node, Service, StandbyImage, Task
from swarmpy.model.specs import SECOND
from swarmpy.model.streams.images import image_copy_key
from swarmpy.plan import images
from swarmpy.plan.allocator.attachments import summarize_networks
from swarmpy.plan.nodes.status import is_last_resort
from swarmpy.plan.problem_types import MINUTE, Facts, Problem
from swarmpy.plan.problems.risks import of_service
from swarmpy.plan.scheduler.filters import (
    NodeInfo,
    build_node_info,
    first_failing_filter,
    placement_requirements,
)
from swarmpy.plan.volumes.affinity import has_one_replica, protects_data, stays_local
from swarmpy.plan.volumes.mounts import task_volumes
from swarmpy.state.cluster_state import ClusterState

SETTLE_TIME = 30 * SECOND
"""How long a task runs before a standby node gets its image. A release that fails at once needs none."""
FETCH_TIME = 10 * MINUTE
"""How long after a task's start a standby image may be missing without an error, before that is a risk."""
MAX_PER_NODE = 100
"""The number of standby images beyond which a node gets none for a movable replica."""


@dataclass(frozen=True, slots=True)
class Standby:
    """A node, and the task that it would get in a failover. `lacks_room` forbids a download."""

    node: Node
    task: Task
    lacks_room: bool

    @property
    def key(self) -> str:
        """The image's key for copies between nodes."""
        return image_copy_key(self.task.service_id, self.task.template)

    @property
    def report(self) -> StandbyImage | None:
        """What the node has said about the image."""
        return next((one for one in self.node.description.standby_images if one.key == self.key), None)


def standbys(now: int, state: ClusterState, services: Iterable[Service]) -> Iterator[Standby]:
    """Yield the second copies' nodes, and a node for each of the `services` that has one movable replica."""
    for node, task in images.secondary_tasks(state):
        disk = node.description.disk
        yield Standby(node, task, lacks_room=disk is not None and disk.is_full)
    holders: dict[str, list[Node]] = {}
    for node in state.nodes:
        for image in (one for one in node.description.standby_images if one.name):
            holders.setdefault(image.key, []).append(node)
    nodes = [node for node in state.nodes if len(node.description.standby_images) < MAX_PER_NODE]
    networks = summarize_networks(state)

    @cache
    def info(node_id: str) -> NodeInfo:
        return build_node_info(state.nodes[node_id], 0, state.tasks_on(node_id))

    for service in services:
        if (running := _movable_replica(now, state, service)) is None:
            continue
        task = images.successor(state, service, running)
        required = placement_requirements(networks, task.template, task.endpoint)
        for node in _by_preference(nodes, holders, task):
            if node.id != running.node_id and not first_failing_filter(required, info(node.id), service.id):
                yield Standby(node, _for_node(task, node), lacks_room=node.description.disk is not None)
                break


def _movable_replica(now: int, state: ClusterState, service: Service) -> Task | None:
    """Return the service's only task, if it has a registry's image and no volume ties it to its node."""
    if service.view.is_job or not has_one_replica(service):
        return None
    for task in state.tasks_of(service.id):
        is_running = task.desired is task.status.state is TaskState.RUNNING
        if not is_running or now < task.state_since + SETTLE_TIME or pushed_id(task.view.container):
            continue
        volumes = task_volumes(state, task, task.node_id).values()
        if not protects_data(state, service) or not any(stays_local(state, one) for one in volumes):
            return task
    return None


def _by_preference(nodes: list[Node], holders: dict[str, list[Node]], task: Task) -> Iterator[Node]:
    """Yield the nodes that have the image, and then the others in an order that differs between services."""
    having = holders.get(image_copy_key(task.service_id, task.template), [])
    yield from (node for node in having if not is_last_resort(node))
    start = zlib.crc32(task.service_id.encode()) % max(len(nodes), 1)
    rotated = nodes[start:] + nodes[:start]
    if task.auth:
        yield from (node for node in rotated if node.role is Role.MANAGER and _is_healthy(node))
    yield from filter(_is_healthy, rotated)
    yield from having
    yield from filterfalse(_is_healthy, rotated)


def _is_healthy(node: Node) -> bool:
    return node.description.disk is None and not is_last_resort(node)


def _for_node(task: Task, node: Node) -> Task:
    """Withhold the registry's login from a worker, which then gets a private image from another node."""
    return task if node.role is Role.MANAGER else replace(task, auth="")


def risks(facts: Facts) -> Iterator[Problem]:
    """Yield the services whose image is missing on the node that would take over."""
    state = facts.state
    found = {one.task.service_id: one for one in standbys(facts.now, state, state.services)}
    for service_id, standby in found.items():
        if standby.node.description.keeps_image(standby.key):
            continue
        service = state.services[service_id]
        name = standby.node.hostname
        fix = (
            f"let {name} reach the registry, or pull the image there; if the login has expired, log in and "
            f"run 'swarmpy service update --with-registry-auth {service.name}'"
        )
        if standby.lacks_room:
            cause = "its disk is too full"
            fix = f"free disk space on {name}: see 'swarmpy system df'"
        elif standby.report is not None:
            cause = standby.report.error
        elif facts.now > max(task.state_since for task in state.tasks_of(service_id)) + FETCH_TIME:
            cause = "it has not been fetched yet"
        else:
            continue
        detail = f"node {name} would take over, but lacks the image: {cause}"
        yield of_service("standby-image", service, "Failover needs the registry", detail, fix)
