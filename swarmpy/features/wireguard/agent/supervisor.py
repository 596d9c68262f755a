"""Starts the tunnel's reconciler on a node that has a tunnel, so that other nodes never import it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from typing import TYPE_CHECKING

from swarmpy.agent import journal
from swarmpy.agent.network.probes import PeerMonitor
from swarmpy.agent.network.reconciler import NetworkReconciler
from swarmpy.agent.supervision import supervise
from swarmpy.model.calls import Empty
from swarmpy.model.network.tunnels import REPORT, TunnelConfig, TunnelPeer, TunnelReport
from swarmpy.ports import Channel, Clock, Disk, Entropy
from swarmpy.streams.calls import Handler, handle

if TYPE_CHECKING:
    from swarmpy.features.wireguard.agent.tunnels import TunnelReconciler


class TunnelSupervisor:
    """Owns the node's `TunnelReconciler`, if it has one."""

    def __init__(
        self,
        network: NetworkReconciler,
        monitor: PeerMonitor,
        disk: Disk,
        clock: Clock,
        entropy: Entropy,
        on_report: Callable[[TunnelReport | None], None],
    ) -> None:
        self._network = network
        self._monitor = monitor
        self._on_report = on_report
        self._disk = disk
        self._clock = clock
        self._entropy = entropy
        self._reconciler: TunnelReconciler | None = None
        self._task: asyncio.Task[None] | None = None
        self._persists_keys = True
        self._connected: dict[str, bool] = {}
        """By node ID, whether the path in use answers. A peer is missing until that is known."""

    def _open(self) -> TunnelReconciler | None:
        if self._reconciler is None and (make_port := self._network.ports.tunnels) is not None:
            from swarmpy.features.wireguard.agent.tunnels import TunnelReconciler

            self._reconciler = TunnelReconciler(
                make_port(), self._disk, self._clock, self._entropy, self._report
            )
            self._reconciler.persists_keys = self._persists_keys
        return self._reconciler

    def _report(self, report: TunnelReport | None) -> None:
        self._monitor.set_address_ready(True)
        self._connected = {peer.node_id: peer.connected for peer in report.peers} if report else {}
        down = (peer.address for peer in self._peers() if self._connected.get(peer.node_id) is False)
        self._network.set_cut_off_peers(frozenset(down))
        self._on_report(report)

    def _peers(self) -> tuple[TunnelPeer, ...]:
        return self._reconciler.config.peers if self._reconciler and self._reconciler.config else ()

    def state(self, managers: Collection[str]) -> str:
        """Return "up" if one of these other nodes answers, else "down"; "" without a tunnel or such nodes."""
        if not (managers and self._network.tunnel_address):
            return ""
        return "up" if any(self._connected.get(key) for key in managers) else "down"

    async def restore(self) -> None:
        """Resume the tunnel of an earlier run. Raises OSError."""
        is_saved = self._network.ports.tunnels is not None and self._disk.exists(journal.TUNNEL_FILE)
        if (is_saved or self._network.ports.has_tunnel()) and (reconciler := self._open()):
            await reconciler.restore()
            if reconciler.config is not None:  # otherwise the device stays until the leader has spoken
                self.update(reconciler.config)

    def update(self, config: TunnelConfig | None) -> None:
        """Take the leader's configuration; None removes the tunnel."""
        if (reconciler := self._open() if config else self._reconciler) is None:
            return
        reconciler.update(config)
        self._network.tunnel_address = config.address if config and config.settings.active else ""
        if self._task is None:
            self._monitor.set_address_ready(False)
            self._task = asyncio.create_task(supervise(reconciler.run), name="tunnel")

    def persist_keys(self, persist: bool) -> None:
        """Set whether the private keys are saved."""
        self._persists_keys = persist
        if self._reconciler is not None:
            self._reconciler.persists_keys = persist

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
