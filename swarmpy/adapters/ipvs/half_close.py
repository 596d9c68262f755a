"""nftables rules that keep IPVS from expiring a connection that the client has half-closed. Pure.

A client's FIN moves an IPVS connection to CLOSE_WAIT, whose timeout of 60 s cannot be configured. The rules
therefore defer that FIN, as IPVS sees it, until the server has sent its own. They toggle the flag before
IPVS's hook and toggle it back afterwards, so conntrack and the server see the packets unchanged:

    client sends         IPVS sees    IPVS state
    FIN, closing first   no FIN       ESTABLISHED, then FIN_WAIT on the server's FIN
    the last ACK         FIN          TIME_WAIT, in which a reused source port is scheduled again

A reserved header bit tags a toggled packet. Both bits are restored, so the checksum stays valid.
"""

from swarmpy.adapters.ipvs.diff import MARK, MASK

CHAIN = "fin_defer"
_OPEN, _CLIENT_CLOSED, _SERVER_CLOSED, _BOTH_CLOSED = range(0x52000000, 0x52000004)
"""Conntrack marks. A connection that already has another mark is left alone."""
_FLAGS, _FIN, _TAG = "@th,96,16", 0x0001, 0x0800
_TOGGLE = f"{_FLAGS} set {_FLAGS} ^ {_FIN | _TAG:#x}"
_TRACKED = f"meta l4proto tcp ct mark {_OPEN:#x}-{_BOTH_CLOSED:#x}"
_HAS_FIN = "tcp flags & (fin | syn | rst) == fin"

RULES = (
    # After packets are marked (-150) and before IPVS (-98). Translated packets pass here again.
    f" chain {CHAIN} {{ type filter hook output priority -140;"
    f" meta l4proto != tcp accept; ct direction reply accept; {_FLAGS} & {_TAG:#x} != 0 accept;"
    f" ct state new ct mark 0 meta mark and {MASK:#x} == {MARK:#x} ct mark set {_OPEN:#x};"
    f" ct mark {_OPEN:#x}-{_CLIENT_CLOSED:#x} {_HAS_FIN} ct mark set {_CLIENT_CLOSED:#x} {_TOGGLE};"
    f" ct mark {_BOTH_CLOSED:#x} tcp flags & (fin | syn | rst) == 0 {_TOGGLE}; }}",
    " chain fin_restore { type filter hook postrouting priority -300;"
    f" {_TRACKED} ct direction original {_FLAGS} & {_TAG:#x} != 0 {_TOGGLE}; }}",
    " chain fin_reply { type filter hook prerouting priority -140;"
    f" {_TRACKED} ct direction reply {_HAS_FIN} ct mark set ct mark or 0x2; }}",
)
