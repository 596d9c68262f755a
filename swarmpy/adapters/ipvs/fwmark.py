"""Interface for setting the firewall marks by which IPVS matches packets to a VIP.

Implemented by fwmark_nftables.py and fwmark_iptables.py.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Protocol

from swarmpy.adapters.nftables.fingerprint import Fingerprint
from swarmpy.ports import SandboxTable


@dataclass(frozen=True, slots=True)
class MarkState:
    """The marking rules in a namespace.

    `numbers` maps each VIP to its flagged number. `label` is the digest of the applied input, or "" after
    drift. `fingerprint` is used only by NftMarker, and `saved_rules` only by IptablesMarker.
    """

    numbers: Mapping[str, int] = field(default_factory=dict)
    label: str = ""
    fingerprint: Fingerprint | None = None
    saved_rules: Mapping[str, Sequence[str]] = field(default_factory=dict)
    vips_only: bool = False
    """Whether the return path was not read, so that `write` must leave it alone."""


class PacketMarker(Protocol):
    """Manages the marking rules in the calling thread's namespace. All methods may raise NetworkError."""

    def probe(self) -> None:
        """Raise NetworkError if this marker is unsupported. Call in a temporary namespace."""

    def read(self, sandbox: str, *, vips_only: bool = False) -> MarkState:
        """Return the current marking state. `vips_only` suffices if the return path has not changed."""

    def label(self, table: SandboxTable) -> str:
        """Return the label that `read` reports after `table` is written."""

    def write(
        self, sandbox: str, table: SandboxTable, numbers: Mapping[str, int], current: MarkState
    ) -> None:
        """Update the rules to match `table`. Do nothing if they already match."""

    def clear(self, sandbox: str) -> None:
        """Remove the marking rules."""
