"""Routes with certificates, on the services that the ordinary clients update, roll back and remove."""

from collections import Counter
from collections.abc import Iterator
from typing import Any

from swarmpy.features.routes.plan.certificates import account_of
from swarmpy.model.commands import UpdateAcme
from swarmpy.model.labels import ROUTES_LABEL
from swarmpy.pki import server_certs
from swarmpy.plan.agent.tasks import readiness
from swarmpy.plan.lookup.routes import cluster_routes
from swarmpy.ports import ControlPlane
from swarmpy.sim.checkers.base import CheckFailure, Transition
from swarmpy.sim.checkers.network import serving_tasks
from swarmpy.sim.workloads.databases import Operation
from swarmpy.sim.workloads.features.base import Feature
from swarmpy.state.cluster_state import ClusterState


class Routes(Feature):
    """A host gets one certificate and keeps it, and every proxy has that and exactly the serving tasks.

    The network checker's rules for stale backends and drains apply to the proxies too.
    """

    def operations(self, state: ClusterState) -> list[Operation]:
        """See `Feature.operations`."""
        return [] if account_of(state) else [self._configure_acme]

    async def _configure_acme(self, control: ControlPlane, _state: ClusterState) -> None:
        key = server_certs.new_key()
        email = "ops@example.test"
        directory = "https://ca.test"
        await control.submit(
            UpdateAcme(key=key, thumbprint=server_certs.thumbprint(key), email=email, directory=directory)
        )

    def extend_spec(self, spec: dict[str, Any]) -> None:
        """Add a route with a certificate from the internal CA or from the ACME CA."""
        if readiness.LABEL in spec["Labels"]:  # it never listens
            return
        host = f"{spec['Name']}.example.test"
        self.sim.acme.responders[host] = self._thumbprint
        spec["Labels"][ROUTES_LABEL] = f"{host},port=80,tls={self.rng.choice(('internal', 'auto'))}"

    def _thumbprint(self) -> str:
        """Return the ACME account's thumbprint, with which challenges are answered.

        Every challenge passes, because the retry after a failure takes longer than a run.
        """
        account = account_of(self.cluster.latest_state())
        return account.thumbprint if account else ""

    def check_transition(self, transition: Transition) -> Iterator[CheckFailure]:
        """Check that no certificate of a route is lost or replaced. None is due for renewal within a run."""
        old = transition.old
        new = transition.new
        if old.certificates is new.certificates:
            return
        hosts = {item.route.host for item in cluster_routes(new)}
        for before in old.certificates:
            after = new.certificates.get(before.id)
            if before.chain and before.host in hosts and (after is None or after.chain != before.chain):
                yield "certificate-kept", f"the certificate of {before.host} was lost or replaced"

    def check_converged(self, state: ClusterState, exempt: frozenset[str]) -> Iterator[CheckFailure]:
        """Compare each node's proxy with the leader's state."""
        issued = Counter(order.host for order in self.sim.acme.orders if order.chain)
        for host in (host for host, count in issued.items() if count > 1):
            yield "issued-once", f"the CA issued {issued[host]} certificates for {host}"
        chains = {item.host: item.chain for item in state.certificates if item.chain}
        wanted = {}
        for service, route in cluster_routes(state):
            wanted[route.host] = {task.id for task in serving_tasks(state.tasks_of(service.id), state)}
            if route.host not in chains and (route.tls == "internal" or account_of(state)):
                yield "certificate-issued", f"{route.host} has no certificate"
        for machine in self.sim.machines.values():
            proxy = machine.kernel.proxy
            backends = proxy.config.backends if proxy.config else ()
            served = {
                route.host: {server.task_id for server in one.servers}
                for one in backends
                for route in one.routes
            }
            if served != wanted:
                yield "proxy-agrees", f"the proxy on {machine.name} serves {served}, not {wanted}"
            for host in sorted(chains.keys() & wanted.keys()):
                if chains[host].encode() not in proxy.certificates.pems.get(host, b""):
                    yield "proxy-agrees", f"the proxy on {machine.name} lacks the certificate of {host}"
