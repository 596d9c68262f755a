"""The addresses through which visitors reach the cluster."""

from swarmpy.model.dns_records import DnsRecords
from swarmpy.model.network.floating import Floating
from swarmpy.model.objects.base import Object


class Address(Object, frozen=True, kw_only=True, tag="address"):
    """An address that leads visitors to a live node. Exactly one of `floating` and `dns` is set."""

    name: str
    """An IP address in canonical form, or a DNS name in lower case without the final dot."""
    constraints: tuple[str, ...] = ()
    """The placement constraints that its nodes satisfy."""
    suspended: bool = False
    """Whether the cluster was restored. The original may still be using the address."""
    floating: Floating | None = None
    dns: DnsRecords | None = None

    @property
    def method(self) -> str:
        """`floating` or `dns`."""
        return "floating" if self.dns is None else "dns"
