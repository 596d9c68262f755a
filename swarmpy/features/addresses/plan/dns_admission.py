"""What a DNS name needs of the cluster, and the command by which the leader records its status."""

from msgspec.structs import replace

from swarmpy.features.addresses.plan.admission import require_address
from swarmpy.model import commands as c
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.kinds import SECRET
from swarmpy.model.specs.dns_provider import DnsProvider, read_dns_provider
from swarmpy.plan.declaration import ROUTINE, Admitted, Declaration
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState

PROVIDERS = ("cloudflare", "ddns", "powerdns", "route53")


def require_provider(state: ClusterState, name: str) -> DnsProvider:
    """Return the provider of the name's zone, which is that of DNS-01. Raises FailedPrecondition."""
    settings = state.cluster.acme if state.cluster else None  # whether or not a CA's terms are accepted
    secret = state.named(SECRET, settings.dns_secret) if settings else None
    provider = read_dns_provider(secret.data) if secret else None
    if provider is None or not provider.zone_of(name):
        raise FailedPrecondition(
            f"the cluster has no DNS provider for {name}: list its zone in the secret of 'swarmpy swarm "
            "update --acme-dns-secret'. The zone's certificates then use DNS-01, which needs dns-lexicon on "
            "every manager"
        )
    if provider.provider not in PROVIDERS:
        raise FailedPrecondition(
            f"address records are not supported with the DNS provider {provider.provider}: use one of "
            f"{', '.join(PROVIDERS)}, or a floating address or load balancer"
        )
    return provider


def _record(_now: int, state: ClusterState, command: c.RecordDns) -> Admitted:
    address = require_address(state, command.id)
    if address.dns is None or address.suspended:
        raise FailedPrecondition(f"the cluster does not maintain the records of {address.name}")
    return [Put(replace(address, dns=command.records), "DNS records")], c.Result(id=address.id)


COMMANDS = (Declaration(c.RecordDns, _record, audit=ROUTINE),)
