"""The error for a node that has joined, but whose tunnel does not work."""

from typing import Any

from swarmpy.cli.parser.definitions import CommandError


def check_tunnel(swarm: dict[str, Any]) -> None:
    """Raise CommandError if a node's `info` says that its tunnel reaches no manager."""
    if swarm.get("SwarmpyTunnel") == "down":
        raise CommandError(
            "no manager answers through the WireGuard tunnel, so tasks on this node are cut off: allow UDP "
            f"port {swarm.get('SwarmpyTunnelPort', 51820)} from this node to the managers, in their security "
            "groups too. The node has joined and keeps trying; see 'swarmpy net doctor' on a manager."
        )
