"""The tunnel's firewall, in the calling thread's network namespace. All calls block.

The rules match the device by name, so they also hold while it is missing.

- `entering`: the tunnel's addresses exist only inside the tunnel, so containers and the LAN can neither reach
  nor forge them. The tunnel admits only VXLAN, IPsec, probes, ICMP and DRBD, before any DNAT.
- `arriving`: any other TCP connection is refused with a reset, which is all that the leader's probe needs.
- `crossing`: only a relay forwards, and only from the tunnel into the tunnel.
- `leaving`: nothing for the tunnel's addresses takes the default route instead.

While the tunnel carries the overlays, VXLAN is neither accepted nor sent on any other link.
"""

import shutil
import subprocess

from swarmpy.adapters.nftables import fingerprint, libnftables
from swarmpy.features.wireguard.adapter.probes import PLAIN_UDP_LENGTH
from swarmpy.features.wireguard.adapter.userspace import SEARCH_PATH
from swarmpy.model import drbd
from swarmpy.model.network import addressing
from swarmpy.model.network.tables import PROBE_PORT, encrypted_port
from swarmpy.model.network.tunnels import DEVICE, TunnelConfig
from swarmpy.ports import NetworkError

NAME = "swarmpy_tunnel"
TABLE = f"inet {NAME}"
_REPLICAS = f"{drbd.PORTS[0]}-{drbd.PORTS[-1]}"
_PRIORITY = -310
"""After reassembly, and before connection tracking and the VXLAN firewall."""
_RECEIVE_RULE, _RELAY_RULE = ("INPUT", "-i", DEVICE), ("FORWARD", "-i", DEVICE, "-o", DEVICE)


def render(config: TunnelConfig) -> str:
    """Render commands that atomically replace the table."""
    subnet = addressing.parse(config.settings.subnet)
    port = config.data_path_port
    vxlan = f"{port}, {encrypted_port(port)}"
    tunnel = f'"{DEVICE}"'
    outside = f'!= {{ "{DEVICE}", "lo" }}'
    active = config.settings.active
    chains: dict[tuple[str, str], list[str | bool]] = {
        ("entering", "prerouting"): [
            f"iifname {tunnel} goto admitted",
            f"iifname {outside} ip daddr {subnet} drop",
            f"iifname {outside} ip saddr {subnet} drop",
            # The VXLAN socket would swallow the datagrams that test the plain underlay.
            config.plain_address
            and f"udp sport {PROBE_PORT} udp dport {port} udp length {PLAIN_UDP_LENGTH} "
            f"fib daddr type local notrack udp dport set {PROBE_PORT}",
        ],
        ("arriving", "input"): [
            f"iifname {tunnel} tcp flags & (syn | ack) == syn tcp dport != {_REPLICAS} reject with tcp reset",
            active and f"iifname != {tunnel} udp dport {{ {vxlan} }} drop",
        ],
        ("crossing", "forward"): [
            config.is_relay and f"iifname {tunnel} oifname {tunnel} accept",
            f"iifname {tunnel} drop",
            f"oifname {tunnel} drop",
        ],
        ("leaving", "output"): [
            f"oifname {outside} ip daddr {subnet} drop",
            f"oifname {tunnel} icmp type redirect drop",
            active
            and f"oifname != {tunnel} udp dport {{ {vxlan} }} "
            f"udp sport != {{ {config.settings.port}, {PROBE_PORT} }} drop",
        ],
    }
    return "\n".join(
        [
            f"table {TABLE}",
            f"delete table {TABLE}",
            f"table {TABLE} {{",
            f" chain admitted {{ ip daddr != {subnet} drop; ip frag-off & 0x1fff != 0 accept;"
            f" udp dport {{ {vxlan}, {PROBE_PORT} }} accept; ip protocol esp accept;"
            " icmp type { echo-request, echo-reply, destination-unreachable } accept;"
            f" tcp dport {_REPLICAS} notrack accept;"
            f" tcp sport {_REPLICAS} tcp flags & (syn | ack) != syn notrack accept;"
            " tcp flags & (syn | ack) == syn notrack accept; tcp flags & rst == rst accept; drop; }",
            *(
                f" chain {name} {{ type filter hook {hook} priority {_PRIORITY};"
                f" {' '.join(f'{rule};' for rule in rules if rule)} }}"
                for (name, hook), rules in chains.items()
            ),
            "}",
            "",
        ]
    )


def ensure(config: TunnelConfig) -> None:
    """Replace the table if it differs or has drifted. Raises NetworkError or OSError."""
    rules = render(config)
    if fingerprint.read(NAME, ()).label != (label := fingerprint.digest(rules)):
        libnftables.run(rules)
        fingerprint.write(NAME, (), label, "0")


def remove() -> None:
    """Remove the table, if there is one."""
    if fingerprint.read(NAME, ()).chains:
        libnftables.run(f"delete table {TABLE}\n")


def set_exceptions(*, receive: bool, relay: bool) -> None:
    """Add or remove the tunnel's accept rules in iptables, whose drops no other table can override.

    The Engine drops forwarded packets, and a host firewall such as ufw incoming ones. Our table has filtered
    both by then. Raises NetworkError.
    """
    program = shutil.which("iptables", path=SEARCH_PATH)
    if program is None:
        return

    def run(action: str, rule: tuple[str, ...]) -> subprocess.CompletedProcess[str]:
        command = [program, "-w", "2", action, *rule, "-j", "ACCEPT"]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    for rule, wanted in ((_RECEIVE_RULE, receive), (_RELAY_RULE, relay)):
        is_present = run("-C", rule).returncode == 0
        if is_present != wanted and (result := run("-I" if wanted else "-D", rule)).returncode:
            raise NetworkError(f"iptables rejected a rule for the tunnel: {result.stderr.strip()}")
