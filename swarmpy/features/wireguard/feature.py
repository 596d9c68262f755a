"""Connects the WireGuard underlay to a node."""

from __future__ import annotations

from typing import TYPE_CHECKING

from swarmpy.node.feature import Feature

if TYPE_CHECKING:
    from swarmpy.manager.parts import ManagerContext, ManagerPart
    from swarmpy.plan.rules import Rules


class WireGuard(Feature):
    """Runs the overlays through a tunnel."""

    @staticmethod
    def rules() -> Rules:
        """Return the commands on the underlay, and the problem of a tunnel that does not work."""
        from swarmpy.features.wireguard.plan import commands, problems
        from swarmpy.plan.rules import Rules

        return Rules(commands=commands.COMMANDS, problems=(problems.tunnel_problems,))

    def manager_part(self, manager: ManagerContext) -> ManagerPart:
        """Return the part that configures the nodes' tunnels and follows their reports."""
        from swarmpy.features.wireguard.leader.feed import TunnelFeed

        return TunnelFeed(manager.sessions)
