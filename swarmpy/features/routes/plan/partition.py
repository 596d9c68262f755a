"""Decides what a node that is cut off from the cluster still offers to clients.

Such a node cannot tell a partition from the death of the other nodes. It may be the only node that clients
can still reach, so it stops offering only what it cannot serve.
"""

from collections.abc import Iterable, Set
from dataclasses import replace

from swarmpy.model.network.tables import Endpoint, NetworkTable
from swarmpy.model.routes import Backend, ProxyConfig


def is_cut_off(ingress: NetworkTable, unreachable: Set[str]) -> bool:
    """Return whether a node that does not reach these peers is left without a majority of all nodes."""
    return bool(unreachable) and 2 * len(unreachable) >= len(ingress.nodes)


def while_cut_off(
    config: ProxyConfig,
    tables: Iterable[NetworkTable],
    node_id: str,
    unreachable: Set[str],
    *,
    running: Set[str] | None,
    has_frozen_volume: bool,
) -> ProxyConfig:
    """Return the configuration for a node that is cut off from the underlay addresses `unreachable`.

    Its health path fails if any service is out of reach, because a local task may depend on that service.
    It refuses connections only if no route has a task left.

    No leader updates its tables, so they may list local tasks that have exited. `running` has the IDs of
    those that run, and is None if the Engine has not listed them yet.
    """

    def is_usable(task: Endpoint) -> bool:
        if task.node_id == node_id:
            return running is None or task.id in running
        return task.vtep not in unreachable

    ready = [one for table in tables for one in table.endpoints if one.serving or one.canary]
    usable = [one for one in ready if is_usable(one)]
    missing_services = {one.service_id for one in ready} - {one.service_id for one in usable} - {""}
    refusing = _serves_no_route(config.backends, {one.id for one in usable})
    unavailable = refusing or has_frozen_volume or bool(missing_services)
    return replace(config, cut_off=unavailable, refusing=refusing)


def _serves_no_route(backends: Iterable[Backend], usable_tasks: Set[str]) -> bool:
    """Return whether the node has routes to tasks, and none of them has a usable task.

    Redirects and maintenance pages are ignored, although the proxy serves them without a task. Otherwise a
    mere redirect from `www` would keep the node accepting visitors whom it cannot serve.
    """
    proxied = [one for one in backends if not one.route.redirect and not one.route.maintenance]
    for backend in proxied:
        servers = backend.servers
        if backend.canary and backend.canary.percent:
            servers += backend.canary.servers
        if any(server.task_id in usable_tasks for server in servers):
            return False
    return bool(proxied)
