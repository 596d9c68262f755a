"""Updates the ingress network's table incrementally, for the services that changed.

The table has rows for every site. The result must always equal that of `build_table`, which is used whenever
more than the changed services' rows may differ.
"""

from operator import attrgetter

from msgspec.structs import replace

from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.network.tables import NetworkTable
from swarmpy.model.objects import Network, Service
from swarmpy.plan.network import tables
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.table import changed_ids
lazy from swarmpy.model.labels.routes import parse
lazy from swarmpy.plan.http_routes.tables import with_service_routes

_ID = attrgetter("id")


def update_table(
    before: ClusterState, state: ClusterState, network: Network, table: NetworkTable
) -> NetworkTable:
    """Return the ingress network's table in `state`, given its `table` in `before`."""
    services = changed_ids(before.services, state.services)
    has_same_claims = all(
        _claims(before.services.get(key)) == _claims(state.services.get(key)) for key in services
    )
    if not has_same_claims or not _has_same_head(before, state, network):
        return tables.build_table(state, network)
    for key in changed_ids(before.tasks, state.tasks):
        services.update(task.service_id for task in (before.tasks.get(key), state.tasks.get(key)) if task)
    members = state.task_map_in(network.id) or {}
    # Whether an unhealthy task gets traffic depends on other services too.
    services.update([task.service_id for task in members.values() if task.status.unhealthy])
    tasks = [task for task in members.values() if task.service_id in services and tables.has_container(task)]
    listed = {task.service_id for task in tasks} | (services & set(state.services_in(network.id) or ()))
    rows = replace(
        table,
        endpoints=tables.task_endpoints(state, network, sorted(tasks, key=_ID), table.mtu),
        services=tables.service_entries(state, network, listed),
    )
    if routes := {one.id: parse(one.routes) for one in table.services if one.id in services and one.routes}:
        rows = with_service_routes(state, rows, routes)
    endpoints = [one for one in table.endpoints if one.service_id not in services]
    entries = [one for one in table.services if one.id not in services]
    return replace(
        table,
        endpoints=tuple(sorted((*endpoints, *rows.endpoints), key=_ID)),
        services=tuple(sorted((*entries, *rows.services), key=_ID)),
    )


def _claims(service: Service | None) -> object:
    """Return the values that decide the service's published ports, its routes in effect, and which routes use
    it for forward-auth.
    """
    if service is None or not tables.uses_ingress(service):
        return None
    view = service.view
    return (
        service.name,
        view.labels.get(NAMESPACE_LABEL),
        service.ports,
        view.routes,
        view.is_scaled_to_zero,
        view.is_proxied,
    )


def _has_same_head(before: ClusterState, state: ClusterState, network: Network) -> bool:
    """Return whether everything but the tasks' and the services' rows is as before."""
    former = before.networks[network.id]
    return (
        before.nodes is state.nodes
        and before.cluster is state.cluster
        and not tables.have_settings_changed(before, state)
        and (former.spec, former.vni) == (network.spec, network.vni)
        and before.standalones_in(network.id) is state.standalones_in(network.id)
        and not any(node.description.path_verdict for node in state.nodes.rows.values())
    )
