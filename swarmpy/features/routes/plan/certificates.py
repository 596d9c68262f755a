"""Which certificate each host needs, and which one it is served with."""

from swarmpy.model.ids import derive_id
from swarmpy.model.kinds import SECRET as SECRET_KIND
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.labels.routes import AUTO, OFF, SECRET, Route
from swarmpy.model.objects import AcmeAccount, Certificate, Secret, Service
from swarmpy.model.specs.dns_provider import DnsProvider, read_dns_provider
from swarmpy.plan.lookup.routes import cluster_routes, cluster_settings
from swarmpy.state.cluster_state import ClusterState

NO_ACCOUNT = (
    "no ACME account: accept the CA's terms with 'swarmpy swarm update --acme-agree', or use tls=internal"
)


def account_of(state: ClusterState) -> AcmeAccount | None:
    """Return the ACME account, or None if no ACME server may be contacted."""
    account = state.cluster.acme if state.cluster else None
    return account if account is not None and account.enabled else None


def is_acme(item: Certificate) -> bool:
    """Return whether the issuer is an ACME directory."""
    return item.issuer.startswith("https:")


def secret_name(state: ClusterState, service: Service, route: Route) -> str:
    """Return the name of a route's secret. In a stack, the stack's own secret of that name comes first."""
    scoped = f"{service.view.labels.get(NAMESPACE_LABEL, '')}_{route.secret}"
    return scoped if state.named(SECRET_KIND, scoped) else route.secret


def secret_of(state: ClusterState, item: Certificate) -> Secret | None:
    """Return the current revision of the secret that a certificate is read from."""
    kind, _, name = item.issuer.partition(":")
    return state.named(SECRET_KIND, name) if kind == SECRET else None


def needed_by(state: ClusterState, service: Service | None, route: Route) -> Certificate:
    """Return the stored certificate for a route with TLS, or an empty one with version 0.

    The route without a service is the dashboard's.
    """
    issuer = route.tls
    if service and route.tls == SECRET:
        issuer = f"{SECRET}:{secret_name(state, service, route)}"
    elif route.tls == AUTO and state.cluster and state.cluster.acme:
        issuer = state.cluster.acme.directory
    key = derive_id("certificate" if service else "dashboard", issuer, route.host)
    empty = Certificate(id=key, host=route.host, issuer=issuer, is_dashboard=service is None)
    return state.certificates.get(key) or empty


def by_host(state: ClusterState) -> dict[str, tuple[Service | None, Route]]:
    """Return the first route of each host with its service, and the dashboard's without one."""
    found: dict[str, tuple[Service | None, Route]] = {}
    for service, route in cluster_routes(state):
        found.setdefault(route.host, (service, route))
    if dashboard := cluster_settings(state).dashboard_route:
        found[dashboard.host] = None, dashboard
    return found


def needed(state: ClusterState) -> dict[str, Certificate]:
    """Return `needed_by` for each host with TLS."""
    routes = by_host(state)
    return {host: needed_by(state, *routes[host]) for host in sorted(routes) if routes[host][1].tls != OFF}


def served(state: ClusterState, item: Certificate) -> Certificate | None:
    """Return `item` if it has been issued. Until then, a host keeps the certificate of its last issuer."""
    issued = (one for one in state.certificates_of(item.host) if one.chain)
    others = (one for one in issued if one.is_dashboard == item.is_dashboard)
    return item if item.chain else max(others, key=lambda one: one.received_at, default=None)


def dns_provider(state: ClusterState, host: str) -> DnsProvider | None:
    """Return the provider if `host` is validated with DNS-01."""
    account = account_of(state)
    secret = state.named(SECRET_KIND, account.dns_secret) if account else None
    try:
        provider = read_dns_provider(secret.data) if secret else None
    except ValueError:  # admission refuses such a secret
        return None
    return provider if provider is not None and provider.zone_of(host) else None


def obstacle(state: ClusterState, item: Certificate) -> str:
    """Return what the operator must do before the certificate can be requested, or ""."""
    if item.issuer.startswith(f"{SECRET}:") and secret_of(state, item) is None:
        return f"secret {item.issuer.partition(':')[2]} does not exist: create it, or change the route's tls"
    if item.issuer != AUTO and not is_acme(item):
        return ""
    if account_of(state) is None:
        return NO_ACCOUNT
    if item.host.startswith("*") and dns_provider(state, item.host) is None:
        return "a wildcard needs DNS-01: list its zone in the secret of 'swarm update --acme-dns-secret'"
    return ""
