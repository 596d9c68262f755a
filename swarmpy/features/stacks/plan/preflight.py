"""What a stack lacks in the cluster, and where it clashes with what runs on the nodes.

The planner stops at the first such obstacle. This module finds all of them at once, before anything is built.
"""

from collections.abc import Iterator, Mapping

from swarmpy.features.stacks.plan.deploy import Stack
from swarmpy.features.stacks.plan.deploy.services import absent_networks, file_not_found, network_not_found
from swarmpy.features.stacks.plan.obstacles import Obstacles
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.kinds import REGISTRY
from swarmpy.model.specs import ServiceSpec, file_view, network_view, service_view
from swarmpy.model.text import first_few
from swarmpy.plan.access.fields import PORT_KINDS
from swarmpy.plan.allocator.ports import has_routes
from swarmpy.plan.constraints import node_matches
from swarmpy.plan.lookup.routes import cluster_settings
from swarmpy.plan.network import host_conflicts
from swarmpy.plan.volumes.foreign import first_use_error
from swarmpy.state.cluster_state import ClusterState

_DATA_KINDS = ("volume", "bind", "bind-ro")


def find(state: ClusterState, stack: Stack, obstacles: Obstacles) -> None:
    """Add the obstacles. The stack's missing grants must be among them already.

    A deployer must not learn what a node has at a path or port that it has no grant for.
    """
    views = [service_view(text) for text, _ in stack.services]
    # For a deployer, `access.prepare` reports only the absent objects that it may know of.
    if stack.user is None:
        _find_absent(state, stack, views, obstacles)
    for view in views:
        if not obstacles.lacks_grant(view.name, _DATA_KINDS) and (error := first_use_error(state, view)):
            obstacles.add_error("service", view.name, error)
        if obstacles.lacks_grant(view.name, PORT_KINDS):
            continue
        if error := host_conflicts.takeover_error(state, view):
            obstacles.add_error("service", view.name, error)
    for error in route_clashes(state, views):
        obstacles.add_error("stack", stack.name, error)
    for name, error in _network_clashes(state, views, obstacles.local_networks):
        obstacles.add_error("network", name, error)


def _find_absent(state: ClusterState, stack: Stack, views: list[ServiceSpec], obstacles: Obstacles) -> None:
    """Report each external network, secret and config that does not exist, only once."""
    known = {("network", network_view(text).name) for text in stack.networks}
    known.update((kind, file_view(text).name) for kind, text, _ in stack.files)
    for view in views:
        for name in absent_networks(state, view):
            if ("network", name) not in known:
                known.add(("network", name))
                obstacles.add_error("service", view.name, network_not_found(name))
        for file in view.task_template.container.files:
            if (file.kind, file.name) not in known and not state.named(REGISTRY[file.kind], file.name):
                known.add((file.kind, file.name))
                obstacles.add_error("service", view.name, file_not_found(file.kind, file.name))


def route_clashes(state: ClusterState, views: list[ServiceSpec]) -> Iterator[FailedPrecondition]:
    """Yield an error for each program whose port the cluster's first route would take."""
    if has_routes(state) or not any(view.routes for view in views):
        return
    settings = cluster_settings(state)
    hosts = host_conflicts.hosts_of(state)
    for conflict in host_conflicts.route_conflicts(hosts, (settings.http_port, settings.https_port)):
        yield FailedPrecondition(f"{conflict.what}; {conflict.help}")


def _network_clashes(
    state: ClusterState, views: list[ServiceSpec], local_networks: Mapping[str, set[str]]
) -> Iterator[tuple[str, FailedPrecondition]]:
    """Yield each new network whose name is taken on a node where one of its services may run."""
    for name, node_ids in sorted(local_networks.items()):
        templates = (view.task_template for view in views)
        users = [one for one in templates if any(network.target == name for network in one.networks)]
        hostnames = sorted(
            node.hostname
            for node in filter(None, map(state.nodes.get, node_ids))
            if any(node_matches(one.placement.constraints, node) for one in users)
        )
        if hostnames:
            message = (
                f"the Engine of {first_few(hostnames, 3)} has a network of that name, as Compose creates "
                f"one: remove it there with 'docker compose down' or 'docker network rm {name}'"
            )
            yield name, FailedPrecondition(message)
