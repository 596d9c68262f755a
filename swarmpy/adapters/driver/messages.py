"""Request and response bodies of the libnetwork remote driver protocol. Unused fields are ignored."""

import ipaddress
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from swarmpy.ports.network import JoinResponse, NetworkError

STATIC_RESPONSES: Mapping[str, Mapping[str, Any]] = {
    "/Plugin.Activate": {"Implements": ["NetworkDriver"]},
    "/NetworkDriver.GetCapabilities": {"Scope": "local", "ConnectivityScope": "local"},
    # An Engine network is only a name here. The EndpointHandler sets up links and addresses per endpoint.
    "/NetworkDriver.CreateNetwork": {},
    "/NetworkDriver.DeleteNetwork": {},
    "/NetworkDriver.EndpointOperInfo": {"Value": {}},
    "/NetworkDriver.DiscoverNew": {},
    "/NetworkDriver.DiscoverDelete": {},
    # A container's ports are published on the gateway link that the Engine adds itself.
    "/NetworkDriver.ProgramExternalConnectivity": {},
    "/NetworkDriver.RevokeExternalConnectivity": {},
}
"""Calls with a constant response."""
ROUTE_CONNECTED = 1
"""libnetwork's route type for a route without a next hop."""


class Interface(msgspec.Struct, frozen=True, rename="pascal"):
    """Addresses that the Engine has already assigned; empty with the null IPAM driver."""

    address: str = ""
    address_ipv6: str = msgspec.field(default="", name="AddressIPv6")
    mac_address: str = ""


class CreateEndpoint(msgspec.Struct, frozen=True):
    """Request body of NetworkDriver.CreateEndpoint."""

    id: str = msgspec.field(name="EndpointID")
    interface: Interface | None = msgspec.field(default=None, name="Interface")
    options: dict[str, Any] | None = msgspec.field(default=None, name="Options")


class Join(msgspec.Struct, frozen=True):
    """Request body of NetworkDriver.Join. Its Options are the sandbox's, not the endpoint's."""

    id: str = msgspec.field(name="EndpointID")
    sandbox: str = msgspec.field(name="SandboxKey")


class Endpoint(msgspec.Struct, frozen=True):
    """Request body of NetworkDriver.Leave and NetworkDriver.DeleteEndpoint."""

    id: str = msgspec.field(name="EndpointID")


def driver_options(options: Mapping[str, Any] | None) -> dict[str, str]:
    """Return the endpoint's DriverOpts: the options with string values."""
    return {key: value for key, value in (options or {}).items() if isinstance(value, str)}


def create_endpoint_response(requested: Interface, addresses: Sequence[str], mac: str) -> dict[str, Any]:
    """Build the CreateEndpoint response.

    Fields that the Engine assigned are omitted, because libnetwork rejects them even if they are equal.
    Raises NetworkError if they differ, since the container would get the wrong addresses.
    """
    given = {
        "Address": requested.address,
        "AddressIPv6": requested.address_ipv6,
        "MacAddress": requested.mac_address,
    }
    assigned: dict[str, str] = {"MacAddress": mac}
    for address in addresses:
        version = ipaddress.ip_interface(address).version
        assigned.setdefault("Address" if version == 4 else "AddressIPv6", address)
    for field, value in given.items():
        if value and not _values_match(field, value, assigned.get(field, "")):
            expected = assigned.get(field) or "none"
            raise NetworkError(
                f"the Engine chose {field} {value} for a container on a swarmpy network, expected "
                f"{expected}: create the network with the IPAM driver 'null' and do not set a MAC "
                "address"
            )
    return {"Interface": {field: value for field, value in assigned.items() if value and not given[field]}}


def _values_match(field: str, one: str, other: str) -> bool:
    if field == "MacAddress" or not other:
        return one.lower() == other.lower()
    try:
        return ipaddress.ip_interface(one) == ipaddress.ip_interface(other)
    except ValueError:
        return False


def join_response(joined: JoinResponse) -> dict[str, Any]:
    """Build the Join response. With no gateway, the Engine adds its own gateway link unless disabled."""
    response: dict[str, Any] = {"InterfaceName": {"SrcName": joined.link, "DstPrefix": joined.prefix}}
    if joined.extra_subnets:
        response["StaticRoutes"] = [
            {"Destination": subnet, "RouteType": ROUTE_CONNECTED} for subnet in joined.extra_subnets
        ]
    if joined.isolated:
        response["DisableGatewayService"] = True
    return response
