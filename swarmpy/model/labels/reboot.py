"""The node label with which `swarmpy node reboot` announces a reboot: `RUN,UNTIL[,AVAILABILITY]`."""

import re
from typing import NamedTuple

LABEL = "io.swarmpy.reboot"
LEASE_CONFIG = "swarmpy-maintenance"
"""The config that exists while `node reboot` or `node upgrade` runs."""
LEASE_EXPIRY = "expires"
"""The lease config's label with the cluster time (ns) from which its command counts as dead."""
_VALUE = re.compile(r"([0-9a-f]{1,64}),([0-9]{1,19})(?:,(active|pause))?")


class Reboot(NamedTuple):
    """A planned reboot of one node."""

    run: str
    """Identifies the nodes and options that the command was given."""
    until: int
    """When the node should be back (cluster time, ns)."""
    restore: str = ""
    """The availability to return to, while the command has changed it."""

    def __str__(self) -> str:
        return f"{self.run},{self.until},{self.restore}".removesuffix(",")


def parse(text: str) -> Reboot | None:
    """Return None for an invalid value, which counts as no label."""
    match = _VALUE.fullmatch(text)
    return Reboot(match[1], int(match[2]), match[3] or "") if match else None
