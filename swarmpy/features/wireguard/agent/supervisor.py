"""Starts the tunnel's reconciler on a node that has a tunnel, so that other nodes never import it."""

import asyncio
from collections.abc import Callable, Mapping

from swarmpy.agent.parts import AgentContext, AgentPart
from swarmpy.agent.supervision import supervise
from swarmpy.features.wireguard.agent import journal
from swarmpy.model import messages as m
from swarmpy.model.calls import Empty
from swarmpy.model.network.tunnels import DEFAULT_PORT, REPORT, TunnelConfig, TunnelPeer, TunnelReport
from swarmpy.ports import Channel
from swarmpy.streams.calls import Handler, handle
lazy from swarmpy.features.wireguard.agent.tunnels import TunnelReconciler
lazy from swarmpy.features.wireguard.port import Tunnels


class TunnelSupervisor(AgentPart):
    """Owns the node's `TunnelReconciler`, if it has one. The callbacks are those of `feature.WireGuard`."""

    def __init__(
        self, agent: AgentContext, open_port: Callable[[], Tunnels], has_device: Callable[[], bool]
    ) -> None:
        self._agent = agent
        self._network = agent.network
        self._monitor = agent.peers
        self._open_port = open_port
        self._has_device = has_device
        self._reconciler: TunnelReconciler | None = None
        self._task: asyncio.Task[None] | None = None
        self._persists_keys = True
        self._connected: dict[str, bool] = {}
        """By node ID, whether the path in use answers. A peer is missing until that is known."""

    def _open(self) -> TunnelReconciler:
        if self._reconciler is None:
            agent = self._agent
            self._reconciler = TunnelReconciler(
                self._open_port(), agent.disk, agent.clock, agent.entropy, self._report
            )
            self._reconciler.persists_keys = self._persists_keys
        return self._reconciler

    def _report(self, report: TunnelReport | None) -> None:
        self._monitor.set_address_ready(True)
        self._connected = {peer.node_id: peer.connected for peer in report.peers} if report else {}
        down = (peer.address for peer in self._peers() if self._connected.get(peer.node_id) is False)
        self._network.set_cut_off_peers(frozenset(down))
        self._agent.session.report_latest(TunnelReport, report)

    def _peers(self) -> tuple[TunnelPeer, ...]:
        return self._reconciler.config.peers if self._reconciler and self._reconciler.config else ()

    def info(self) -> Mapping[str, str]:
        """Say whether another manager answers through the tunnel, if there are both."""
        managers = [key for key, _ in self._agent.session.managers if key != self._agent.node_id]
        if not (managers and self._network.tunnel_address):
            return {}
        if any(self._connected.get(key) for key in managers):
            return {"SwarmpyTunnel": "up"}
        config = self._reconciler.config if self._reconciler else None
        port = config.settings.port if config else DEFAULT_PORT
        return {"SwarmpyTunnel": "down", "SwarmpyTunnelPort": str(port)}

    async def restore(self) -> None:
        """Resume the tunnel of an earlier run. Raises OSError."""
        if self._agent.disk.exists(journal.TUNNEL_FILE) or self._has_device():
            reconciler = self._open()
            await reconciler.restore()
            if reconciler.config is not None:  # otherwise the device stays until the leader has spoken
                self._update(reconciler.config)

    def on_message(self, message: m.LeaderMessage) -> None:
        """Take the leader's configuration; without one, remove the tunnel."""
        if isinstance(message, m.Welcome | m.ClusterUpdate):
            self._update(message.tunnel)

    def _update(self, config: TunnelConfig | None) -> None:
        if (reconciler := self._open() if config else self._reconciler) is None:
            return
        reconciler.update(config)
        self._network.tunnel_address = config.address if config and config.settings.active else ""
        if self._task is None:
            self._monitor.set_address_ready(False)
            self._task = asyncio.create_task(supervise(reconciler.run), name="tunnel")

    def set_autolock(self, enabled: bool) -> None:
        """Save the private keys only without autolock."""
        self._persists_keys = not enabled
        if self._reconciler is not None:
            self._reconciler.persists_keys = not enabled

    def handlers(self) -> list[Handler]:
        """Return the handlers of the calls that it serves."""

        async def serve(channel: Channel, _request: Empty) -> None:
            await channel.recv()
            report = self._reconciler.detailed_report() if self._reconciler else TunnelReport()
            await channel.send(REPORT.encode_reply(report))

        return [handle(REPORT, serve)]

    async def stop(self) -> None:
        """Stop reconciling, and leave the tunnel in place."""
        if (task := self._task) is not None:
            self._task = None
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)

    async def wipe(self) -> None:
        """Stop reconciling, and remove the tunnel."""
        await self.stop()
        if self._reconciler is not None:
            await self._reconciler.remove()
