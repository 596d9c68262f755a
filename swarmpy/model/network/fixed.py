"""Fixed addresses, which a service's task has in place of allocated ones (Compose's `ipv4_address`).

They are driver options of the network attachment. So they belong to the task template, and Docker's clients
keep them.
"""

from collections.abc import Iterable, Mapping
from functools import lru_cache
from ipaddress import ip_address
from typing import Any

IPV4_OPTION = "io.swarmpy.ipv4-address"
IPV6_OPTION = "io.swarmpy.ipv6-address"
OPTIONS = {IPV4_OPTION: 4, IPV6_OPTION: 6}
"""The IP version of each option."""
COMPOSE_KEYS = {"ipv4_address": IPV4_OPTION, "ipv6_address": IPV6_OPTION}
RESERVED_LABEL = "io.swarmpy.reserved-addresses"
"""Network label: the addresses, comma-separated, that only a service that names them can get."""
SKIPPED_LABEL = "io.swarmpy.skipped-addresses"
"""Service label: the addresses in its Compose file, comma-separated, that deployments do not give it."""


@lru_cache(maxsize=4096)
def parse(text: str) -> str:
    """Return an address in canonical form, or "" if it is invalid or has a zone."""
    try:
        return "" if "%" in text else str(ip_address(text))
    except ValueError:
        return ""


def addresses(options: Mapping[str, str]) -> tuple[str, ...]:
    """Return the valid addresses among an attachment's driver options, IPv4 first."""
    if not options:
        return ()
    return tuple(filter(None, (parse(options.get(option, "")) for option in OPTIONS)))


def may_occur_in(spec: str) -> bool:
    """Return whether the JSON of a service spec can have a fixed address. It is not parsed for that."""
    return IPV4_OPTION in spec or IPV6_OPTION in spec


def remove(attachment: dict[str, Any], options: Iterable[str] = OPTIONS) -> list[str]:
    """Take these options out of the JSON of an attachment, as if it had never had them. Return the values."""
    present = attachment.get("DriverOpts") or {}
    removed = [present.pop(option) for option in options if option in present]
    if removed and not present:
        del attachment["DriverOpts"]
    return removed


def reserved(labels: Mapping[str, str]) -> set[str]:
    """Return the valid addresses in a network's RESERVED_LABEL."""
    return set(map(parse, labels.get(RESERVED_LABEL, "").split(","))) - {""}
