"""The published ports that answer only on the nodes themselves, although their spec has no `host_ip`."""

from swarmpy.model.choices import LOCAL_PORT
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.objects import Service, Task
from swarmpy.model.specs import Port, ServiceSpec, compact_json, endpoint_view, parse_spec
from swarmpy.plan.lookup.choices import is_chosen, values
from swarmpy.plan.lookup.grants import granted_to, port_grant
from swarmpy.state.cluster_state import ClusterState

LOOPBACK = "127.0.0.1"


def is_local(state: ClusterState, spec: ServiceSpec, port: Port) -> bool:
    """Return whether one of the spec's ports has the choice `local-port`, and no grant."""
    needed = port_grant(port)
    if port.host_ip or not is_chosen(state, LOCAL_PORT, spec.name, needed.value):
        return False
    return not any(one.covers(needed) for one in granted_to(state, spec.labels.get(NAMESPACE_LABEL, "")))


def host_ip(state: ClusterState, service: Service, allocated: Port) -> str:
    """Return the address or interface on which one of `service.ports` answers, or "" for all."""
    if not values(state, LOCAL_PORT, service.name):
        return allocated.host_ip
    declared = (
        port for port, one in zip(service.view.ports, service.ports, strict=False) if one is allocated
    )
    return LOOPBACK if is_local(state, service.view, next(declared, allocated)) else allocated.host_ip


def endpoint_of(state: ClusterState, service: Service | None, task: Task) -> str:
    """Return the task's endpoint as its node gets it, which binds the host-mode ports."""
    if service is None or not values(state, LOCAL_PORT, service.name):
        return task.endpoint
    raw = parse_spec(task.endpoint)
    for port, fields in zip(endpoint_view(task.endpoint).ports, raw.get("Ports") or (), strict=True):
        if port.publish_mode == "host" and is_local(state, service.view, port):
            fields["HostIP"] = LOOPBACK
    return compact_json(raw)
