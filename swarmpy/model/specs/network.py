"""Network specs: driver, subnets and options."""

import msgspec

from swarmpy.model.specs.base import Spec, view

MTU_OPTION = "com.docker.network.driver.mtu"
"""Driver option that overrides the detected underlay MTU, in bytes."""
VNI_OPTION = "com.docker.network.driver.overlay.vxlanid_list"
"""Driver option that holds the network's VXLAN ID. Shown on inspect and accepted on create."""

REMOVED_KEY = "io.swarmpy.removed"
"""Set in the stored spec of a network that was removed while its last tasks were stopping."""


class IPAMConfig(Spec, frozen=True):
    """A subnet in CIDR notation and its allocatable addresses."""

    subnet: str = ""
    ip_range: str = msgspec.field(default="", name="IPRange")
    gateway: str = ""
    auxiliary_addresses: dict[str, str] = msgspec.field(default={}, name="AuxiliaryAddresses")


class IPAM(Spec, frozen=True):
    """Address management settings. Without `config`, subnets come from the cluster's address pools."""

    driver: str = ""
    options: dict[str, str] = {}
    config: tuple[IPAMConfig, ...] = ()


class ConfigReference(Spec, frozen=True):
    """The network to copy the configuration from."""

    network: str = ""


class NetworkSpec(Spec, frozen=True):
    """A network spec: the body of POST /networks/create."""

    name: str = ""
    driver: str = "overlay"
    scope: str = ""
    internal: bool = False
    attachable: bool = False
    ingress: bool = False
    enable_ipv4: bool = msgspec.field(default=True, name="EnableIPv4")
    enable_ipv6: bool = msgspec.field(default=False, name="EnableIPv6")
    ipam: IPAM = msgspec.field(default=IPAM(), name="IPAM")
    options: dict[str, str] = {}
    labels: dict[str, str] = {}
    config_only: bool = False
    config_from: ConfigReference | None = None
    removed: bool = msgspec.field(default=False, name=REMOVED_KEY)

    @property
    def node_local(self) -> bool:
        """Whether each node has its own instance, made by a driver of the Engine such as macvlan."""
        return self.driver not in ("", "overlay")

    @property
    def encrypted(self) -> bool:
        """Whether traffic between nodes is encrypted. As in Docker, the option's presence enables it, unless
        its value is false.
        """
        value = self.options.get("encrypted")
        return value is not None and value.strip().lower() not in {"false", "0", "f"}

    @property
    def underlay_mtu(self) -> int:
        """The user-specified underlay MTU; 0 (auto-detect) if unset or not a number."""
        text = self.options.get(MTU_OPTION, "0")
        return int(text) if text.isascii() and text.isdigit() else 0


def network_view(text: str) -> NetworkSpec:
    """Return the typed view of a network spec."""
    return view(NetworkSpec, text)
