"""`ipv4_address` and `ipv6_address`: driver options of an attachment, and a label that reserves them."""

from collections.abc import Iterator

from swarmpy.compose.errors import ComposeError
from swarmpy.compose.project import Project
from swarmpy.compose.readers import Section
from swarmpy.model.network import fixed

_LAN_DRIVERS = ("macvlan", "ipvlan")


def options(attachment: Section) -> dict[str, str]:
    """Return the driver options that give a service its addresses on one network."""
    return {option: attachment[key] for key, option in fixed.COMPOSE_KEYS.items() if attachment.get(key)}


def network_labels(project: Project, network: str) -> dict[str, str]:
    """Return the label that keeps a new network's fixed addresses free until their services are created.

    A service may be created only in a later deployment, as when it is behind a profile.
    """
    services = (*project.model["services"].values(), *project.inactive)
    attachments = (service.get("networks", {}).get(network) for service in services)
    found = {address for one in attachments if one for address in fixed.addresses(options(one))}
    return {fixed.RESERVED_LABEL: ",".join(sorted(found))} if found else {}


def check(project: Project) -> None:
    """Note a problem for each fixed address on a macvlan or ipvlan network, because each node's Engine
    assigns the addresses there.
    """
    for error in _refusals(project.model):
        project.problems.add(error)


def _refusals(model: Section) -> Iterator[ComposeError]:
    for name, service in model["services"].items():
        for network, attachment in service.get("networks", {}).items():
            driver = model.get("networks", {}).get(network, {}).get("driver")
            for key in fixed.COMPOSE_KEYS:
                if driver in _LAN_DRIVERS and attachment.get(key):
                    yield ComposeError(
                        attachment.at(key),
                        f"services.{name}.networks.{network}.{key} is not supported with the driver "
                        f"{driver}, because each node assigns such addresses: publish the service's ports "
                        "instead, and remove the key",
                    )
