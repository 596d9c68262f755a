"""Data plane convergence checks: each node's tables and kernel match the leader's state, with no leaks."""

from collections.abc import Iterator

from swarmpy.model.network.tables import NetworkTable
from swarmpy.plan.agent.network import private_networks
from swarmpy.plan.agent.network.endpoints import OPTION_PREFIX
from swarmpy.plan.agent.network.local_tables import (
    SandboxTables,
    desired_link,
    desired_mesh,
    dns_addresses,
    neighbours,
)
from swarmpy.plan.network.tables import build_table, node_networks
from swarmpy.sim.checkers.base import Checker, CheckFailure
from swarmpy.sim.checkers.network import agent_of, task_id_of
from swarmpy.sim.fakes.containers import Container
from swarmpy.sim.fakes.environment import SimMachine, Simulation
from swarmpy.sim.fakes.overlay import SimOverlay
from swarmpy.state.cluster_state import ClusterState


class NetworkConvergenceChecker(Checker):
    """Checks that the data plane converges to the cluster state."""

    def __init__(self, sim: Simulation) -> None:
        self._sim = sim

    def check_converged(self, state: ClusterState, exempt: frozenset[str]) -> Iterator[CheckFailure]:
        """Compare each node's network tables, kernel and Engine with the leader's state."""
        return _check_nodes(state, self._sim.machines)


def _check_nodes(state: ClusterState, machines: dict[str, SimMachine]) -> Iterator[CheckFailure]:
    all_tables = {network.id: build_table(state, network) for network in state.networks}
    for node in state.nodes:
        machine = machines.get(node.hostname)
        agent = agent_of(machine) if machine is not None else None
        if machine is None or agent is None or agent._node.node_id != node.id:
            continue
        tables = {key: all_tables[key] for key in sorted(node_networks(state, node.id))}
        if agent._reconciler.tables != tables:
            yield (
                "tables-agree",
                f"network tables on {machine.name} differ from the leader's: "
                f"{_differing_tables(agent, tables)}",
            )
        yield from _check_kernel(machine, node.id, node.vtep, tables)
        yield from _check_engine_networks(machine, state)


def _differing_tables(agent: object, tables: dict[str, NetworkTable]) -> str:
    actual = agent._reconciler.tables  # type: ignore[attr-defined]  # an Agent
    return ", ".join(sorted(key for key in {*actual, *tables} if actual.get(key) != tables.get(key)))


def _check_kernel(
    machine: SimMachine, node_id: str, vtep: str, tables: dict[str, NetworkTable]
) -> Iterator[CheckFailure]:
    running = [
        container
        for container in machine.dockerd.all_containers
        if container.state == "running" and container.networks
    ]
    yield from _check_links(machine, node_id, vtep, tables, running)
    expected = SandboxTables(tables)
    rules = machine.kernel.netfilter
    paths = {item.sandbox: expected.table(task_id_of(item)) for item in running}
    for path in sorted({*paths, *rules.sandboxes}):
        entry = rules.sandboxes.get(path)
        if entry is None or path not in paths or entry.table != paths[path]:
            yield (
                "sandboxes-agree",
                f"rules of sandbox {path} on {machine.name} differ from the desired state",
            )
    if set(machine.kernel.namespaces) != set(paths):
        difference = sorted(set(machine.kernel.namespaces) ^ set(paths))
        yield (
            "nothing-leaks",
            f"namespaces on {machine.name} do not match its running containers: {difference}",
        )
    ingress = [table for table in tables.values() if table.ingress]
    mesh = desired_mesh(ingress[0], node_id) if ingress else None
    actual = rules.mesh.table if rules.mesh is not None else None
    if actual != mesh:
        yield "mesh-agrees", f"routing mesh on {machine.name} differs from the desired state"


def _check_links(
    machine: SimMachine, node_id: str, vtep: str, tables: dict[str, NetworkTable], running: list[Container]
) -> Iterator[CheckFailure]:
    observed = SimOverlay(machine.kernel.stack)._inspect_all()
    for key in sorted({*observed, *tables}):
        if key not in tables or key not in observed:
            yield (
                "links-agree",
                f"links of network {key} on {machine.name} are missing or should not exist",
            )
            continue
        link = observed[key]
        one = tables[key]
        if link.link != desired_link(one, node_id, vtep, link.plugs.values()):
            yield "links-agree", f"links of {one.name} on {machine.name} differ from the desired state"
        if dict(link.neighbours) != {n.mac: n for n in neighbours(one, node_id)}:
            yield (
                "neighbours-agree",
                f"neighbor entries of {one.name} on {machine.name} differ from the desired state",
            )
        endpoint_ids = {endpoint_id for container in running for endpoint_id in _endpoint_ids(container, key)}
        if set(link.plugs) != endpoint_ids:
            difference = sorted(set(link.plugs) ^ endpoint_ids)
            yield (
                "plugs-agree",
                f"veth ports of {one.name} on {machine.name} do not match its containers: {difference}",
            )
        served = machine.kernel.dns_servers.get(key)
        addresses = served[1] if served is not None else ()
        if addresses != dns_addresses(one):
            yield (
                "names-served",
                f"DNS for {one.name} on {machine.name} listens on the wrong addresses: {addresses}",
            )
        elif served is not None and served[0] not in machine.kernel.stack.namespaces.values():
            yield (
                "names-served",
                f"DNS server for {one.name} on {machine.name} is bound to a deleted namespace",
            )
    for key in sorted(set(machine.kernel.dns_servers) - set(tables)):
        yield "nothing-leaks", f"{machine.name} serves DNS for network {key} but is not attached to it"


def _endpoint_ids(container: Container, network_id: str) -> Iterator[str]:
    for name, options in container.networks.items():
        if options.get(OPTION_PREFIX + "network") == network_id:
            yield container.endpoint(name)


def _check_engine_networks(machine: SimMachine, state: ClusterState) -> Iterator[CheckFailure]:
    in_use = {
        name for one in machine.dockerd.all_containers if one.task_id in state.tasks for name in one.networks
    }
    for name, key in sorted(machine.dockerd.networks.items()):
        if key not in state.networks:
            yield "nothing-leaks", f"the Engine on {machine.name} still has removed network {name}"
        task_id = private_networks.task_of(name)
        if task_id and task_id not in state.tasks and name not in in_use:
            yield "nothing-leaks", f"the Engine on {machine.name} still has a removed task's network {name}"
