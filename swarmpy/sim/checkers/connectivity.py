"""End-to-end connectivity checks for overlay networks and the routing mesh.

A service with a ready backend must be reachable: the load balancer in the client's namespace must pick a
backend, and a frame must reach a running container over the simulated overlay.
"""

from collections.abc import Iterator

from swarmpy.adapters.overlay.naming import namespace_name
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.network import addressing
from swarmpy.model.network.dataplane import DnsQuery
from swarmpy.model.objects import Network, Service, Task
from swarmpy.model.specs import Port
from swarmpy.plan.agent.tasks import readiness
from swarmpy.sim.checkers.base import Checker, CheckFailure
from swarmpy.sim.checkers.network import (
    STABLE_PERIOD,
    STALE_BACKEND_TIMEOUT,
    NetworkChecker,
    addresses_of,
    task_id_of,
)
from swarmpy.sim.fakes.containers import Container
from swarmpy.sim.fakes.environment import SimMachine

CHECK_INTERVAL = 0.5
"""Virtual seconds between rounds of requests."""
PROPAGATION_DELAY = 2.0
"""Seconds after which every stable node must know about a new backend."""


class ConnectivityChecker(Checker):
    """Periodically traces requests from containers and external clients to their backends."""

    def __init__(self, checker: NetworkChecker) -> None:
        self.checker = checker
        self.sim = checker.sim
        self.request_count = 0
        """Number of requests that were required to succeed."""
        self.ipv6_request_count = 0
        """Number of routing mesh requests made over IPv6."""

    def start(self) -> None:
        """Schedule the periodic checks."""
        self.sim.net.schedule(CHECK_INTERVAL, self._run_checks)

    def _run_checks(self) -> None:
        for rule, message in self._check_requests():
            self.sim.report_violation(rule, message)
        self.sim.net.schedule(CHECK_INTERVAL, self._run_checks)

    def _check_requests(self) -> Iterator[CheckFailure]:
        stable = [host for host in self.sim.running if self.checker.is_stable(host, STABLE_PERIOD)]
        for network in self.checker.state.networks:
            backends = self._ready_backends(network, ipv6=False)
            if network.view.ingress:
                for ipv6, targets in ((False, backends), (True, self._ready_backends(network, ipv6=True))):
                    if not targets:
                        continue
                    for machine in stable:
                        yield from self._check_ingress(machine, network, targets, ipv6=ipv6)
            elif backends:
                for machine in stable:
                    yield from self._check_overlay(machine, network, backends)

    # ------------------------------------------------------------ ready backends

    def _ready_backends(
        self, network: Network, *, ipv6: bool
    ) -> dict[str, dict[str, tuple[SimMachine, Container]]]:
        """Return the backends that all stable nodes must know, as {service ID: {address: (machine,
        container)}}. `ipv6` selects the address family.
        """
        found: dict[str, dict[str, tuple[SimMachine, Container]]] = {}
        for _, task in sorted((self.checker.state.task_map_in(network.id) or {}).items()):
            machine = self.checker.machine_of(task.node_id)
            container = self.checker.container_of(task.id, machine)
            if (
                machine is None
                or task.is_canary  # DNS omits it, and its share may be 0
                or container is None
                or container.state != "running"
                or not self.checker.is_stable(machine)
            ):
                continue
            if container.sandbox in machine.kernel.stack.disconnected:
                continue  # due for replacement, which the convergence check verifies
            for key, address in addresses_of(container):
                if key == network.id and self._is_propagated(address) and (":" in address) == ipv6:
                    found.setdefault(task.service_id, {})[address] = (machine, container)
        return found

    def _is_propagated(self, address: str) -> bool:
        since = self.checker.serving_since.get(address)
        return since is not None and self.sim.loop.now - since >= PROPAGATION_DELAY

    # ------------------------------------------------------------ requests

    def _check_overlay(
        self,
        machine: SimMachine,
        network: Network,
        backends: dict[str, dict[str, tuple[SimMachine, Container]]],
    ) -> Iterator[CheckFailure]:
        for client in self._client_containers(machine, network):
            for service in self.checker.state.services:
                targets = backends.get(service.id)
                vip = next(
                    (
                        addressing.strip_prefix(vip.address)
                        for vip in service.vips
                        if vip.network_id == network.id
                    ),
                    "",
                )
                if not targets or not self._is_published(service):
                    continue
                yield from self._check_dns(machine, network, client, service, vip, targets)
                if vip:
                    self.request_count += 1
                    backend = machine.kernel.netfilter.pick_backend(client.sandbox, vip)
                    yield from self._check_backend_picked(
                        machine, client.name, network, service, backend, targets
                    )
                for address, (remote, target) in sorted(targets.items()):
                    if not self._is_reachable(machine, network, address, remote, target):
                        where = f"{address} ({target.name} on {remote.name}) in {network.name}"
                        yield "request-arrives", f"{client.name} on {machine.name} cannot reach {where}"

    def _client_containers(self, machine: SimMachine, network: Network) -> Iterator[Container]:
        for container in machine.dockerd.all_containers:
            task: Task | None = self.checker.state.tasks.get(task_id_of(container))
            if task is None or container.state != "running" or task.status.state is not TaskState.RUNNING:
                continue
            own_addresses = [
                address
                for key, address in addresses_of(container)
                if key == network.id and ":" not in address
            ]
            if any(self._is_propagated(address) for address in own_addresses):
                yield container

    def _check_ingress(
        self,
        machine: SimMachine,
        network: Network,
        backends: dict[str, dict[str, tuple[SimMachine, Container]]],
        *,
        ipv6: bool,
    ) -> Iterator[CheckFailure]:
        ingress_address = self._ingress_address(machine, ipv6=ipv6)
        if ipv6 and not ingress_address:
            return
        for service in self.checker.state.services:
            targets = backends.get(service.id)
            ports = [port for port in service.ports if port.publish_mode != "host"]
            if not targets or not ports or not self._is_published(service):
                continue
            for port in ports:
                backend = machine.kernel.netfilter.pick_ingress_backend(
                    port.protocol, port.published_port, ipv6=ipv6
                )
                client = f"a client of {machine.name}:{port.published_port}{' (IPv6)' if ipv6 else ''}"
                if any(self._serves_port(container, port) for _, container in targets.values()):
                    self.request_count += 1
                    yield from self._check_backend_picked(machine, client, network, service, backend, targets)
                yield from self._check_listening(client, service, backend)
                if backend:
                    target_port = machine.kernel.netfilter.target_port(
                        port.protocol, port.published_port, backend
                    )
                    yield from self._check_target_port(client, service, backend, target_port)
                if ipv6:
                    self.ipv6_request_count += 1
            for address, (remote, target) in sorted(targets.items()):
                if not self._is_reachable(machine, network, address, remote, target):
                    yield (
                        "request-arrives",
                        (
                            f"the routing mesh on {machine.name} cannot reach {address} ({target.name} on "
                            f"{remote.name})"
                        ),
                    )
                if ingress_address and ingress_address not in remote.kernel.netfilter.return_addresses(
                    target.sandbox
                ):
                    yield (
                        "answer-returns",
                        f"{target.name} on {remote.name} has no return route to clients of "
                        f"{machine.name} via {ingress_address}",
                    )

    def _ingress_address(self, machine: SimMachine, *, ipv6: bool) -> str:
        """Return the machine's ingress network address, or "" if it has none."""
        for node in self.checker.state.nodes:
            if self.checker.machine_of(node.id) is machine:
                found = (addressing.strip_prefix(item) for item in node.ingress if (":" in item) == ipv6)
                return next(found, "")
        return ""

    def _is_published(self, service: Service) -> bool:
        since = self.checker.published_at.get(service.id)
        return since is not None and self.sim.loop.now - since >= PROPAGATION_DELAY

    def _check_backend_picked(
        self,
        machine: SimMachine,
        client: str,
        network: Network,
        service: Service,
        backend: str | None,
        targets: dict[str, tuple[SimMachine, Container]],
    ) -> Iterator[CheckFailure]:
        if not backend:
            failure = "was refused" if backend == "" else "was dropped"
            where = f"{service.name} in {network.name} on {machine.name}"
            message = f"request from {client} to {where} {failure}, although {len(targets)} tasks are serving"
            yield "request-answered", message

    def _check_listening(self, client: str, service: Service, backend: str | None) -> Iterator[CheckFailure]:
        """Check that `backend` is listening on its ports."""
        if not backend:
            return
        for machine in self.sim.machines.values():
            for container in machine.dockerd.all_containers:
                task = self.checker.state.tasks.get(task_id_of(container))
                if task is None or backend not in [address for _, address in addresses_of(container)]:
                    continue
                for port in self.checker.refused_ports(task, container):
                    where = f"{service.name} (port {port} of {container.name} on {machine.name})"
                    yield "request-refused", f"request from {client} to {where} found no listener"

    def _serves_port(self, container: Container, port: Port) -> bool:
        """Whether the task's own spec has `port`. The service may have gained it in a later spec."""
        task = self.checker.state.tasks.get(task_id_of(container))
        return task is not None and any(
            item.published_port == port.published_port or item.target_port == port.target_port
            for item in task.endpoint_view.ports
        )

    def _check_target_port(
        self, client: str, service: Service, backend: str, target: int
    ) -> Iterator[CheckFailure]:
        """Check that the target port is in the task's own spec, which may be older than the service's."""
        for machine in self.sim.machines.values():
            for container in machine.dockerd.all_containers:
                task = self.checker.state.tasks.get(task_id_of(container))
                if task is None or backend not in [address for _, address in addresses_of(container)]:
                    continue
                if target not in readiness.awaited_ports(task.endpoint):
                    where = f"{service.name} (port {target} of {container.name} on {machine.name})"
                    yield "request-astray", f"request from {client} to {where} used another version's port"

    def _check_dns(
        self,
        machine: SimMachine,
        network: Network,
        client: Container,
        service: Service,
        vip: str,
        targets: dict[str, tuple[SimMachine, Container]],
    ) -> Iterator[CheckFailure]:
        """Check the DNS records of the service and its tasks, as resolved from the client's network."""
        if machine.kernel.resolve is None:
            return
        source = next(
            address for key, address in addresses_of(client) if key == network.id and ":" not in address
        )
        suffix = f"{service.name}.{network.name}".lower()
        tasks = machine.kernel.resolve(DnsQuery(network.id, source, f"tasks.{suffix}", "A")).addresses
        missing = sorted(set(targets) - set(tasks))
        if missing:
            yield "name-answered", f"DNS on {machine.name} omits {missing[0]} from tasks.{suffix}"
        for address in tasks:
            removed_at = self.checker.removed_at.get(address)
            if address not in self.checker.serving_since and (
                removed_at is None or self.sim.loop.now - removed_at > STALE_BACKEND_TIMEOUT
            ):
                yield (
                    "dead-name",
                    f"DNS on {machine.name} returns stale address {address} for tasks.{suffix}",
                )
        record_type = "AAAA" if ":" in vip else "A"  # the VIP is IPv6-only if IPv4 addresses are exhausted
        answer = machine.kernel.resolve(DnsQuery(network.id, source, suffix, record_type)).addresses
        if vip and answer != (vip,):
            yield "name-answered", f"DNS on {machine.name} returns {answer} for {suffix}, expected {vip}"

    # ------------------------------------------------------------ frames

    def _is_reachable(
        self, machine: SimMachine, network: Network, address: str, remote: SimMachine, target: Container
    ) -> bool:
        """Whether a frame sent on `network` from `machine` reaches `target`."""
        name = namespace_name(network.id)
        endpoints = {target.endpoint(attachment) for attachment in target.networks}
        if remote is machine:
            namespace = machine.kernel.stack.namespaces.get(name)
            ports = namespace.ports.values() if namespace is not None and namespace.bridge is not None else ()
            return any(
                port.plug is not None
                and port.plug.endpoint_id in endpoints
                and port.up
                and port.enslaved
                and port.sandbox == target.sandbox
                for port in ports
            )
        if self.sim.net.is_blocked(machine.host, remote.host):
            return True  # an underlay partition is not a violation
        route = machine.kernel.stack.route(name, address)
        tunnel = remote.tunnel.table.config if remote.tunnel.table else None
        if route is None or route[1] != (
            tunnel.address if tunnel and tunnel.settings.active else remote.host
        ):
            return False
        mac, _, vni, port = route
        return remote.kernel.stack.receiving_endpoint(vni, port, mac) in endpoints
