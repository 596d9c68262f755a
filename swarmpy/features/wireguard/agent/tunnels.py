"""Keeps the node's WireGuard tunnel in line with the leader's configuration, and probes its paths.

The configuration, keys and working endpoints are saved, so the tunnel needs no leader after a reboot.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from math import inf

from msgspec.structs import replace

from swarmpy.agent.backoff import Backoff
from swarmpy.agent.poll_interval import drift_throttle
from swarmpy.features.wireguard import pki as tunnel_keys
from swarmpy.features.wireguard.agent import journal
from swarmpy.features.wireguard.plan import endpoints as p
from swarmpy.features.wireguard.port import Tunnels
from swarmpy.model.network.tunnels import (
    ObservedTunnel,
    PeerReport,
    TunnelConfig,
    TunnelPeer,
    TunnelReport,
    TunnelTable,
)
from swarmpy.ports import Clock, Disk, Entropy, NetworkError

logger = logging.getLogger(__name__)

VERIFY_ROUNDS = 5
"""Rounds between inspections of the device while all paths work."""


def _now() -> float:
    return asyncio.get_running_loop().time()


class TunnelReconciler:
    """Drives `plan.agent.network.tunnels`. `on_report` receives the node's report whenever it changes."""

    def __init__(
        self,
        port: Tunnels,
        disk: Disk,
        clock: Clock,
        entropy: Entropy,
        on_report: Callable[[TunnelReport | None], None],
    ) -> None:
        self._port = port
        self._disk = disk
        self._clock = clock
        self._entropy = entropy
        self._on_report = on_report
        self._report = TunnelReport()
        self.config: TunnelConfig | None = None
        self.persists_keys = True
        """False with autolock. The key then lives only in the device, and a reboot makes a new one."""
        self._keys: dict[str, str] = {}
        """Private keys by public key, oldest first: the one in use, and during a rotation its successor."""
        self._saved: journal.SavedTunnel | None = None
        self._paths: dict[str, p.Path] = {}
        self._ceilings: dict[str, int] = {}
        """By node ID, the MTU ceiling of each peer that was probed in the last round."""
        self._observed = ObservedTunnel()
        self._problem = ""
        self._heard = set[str]()
        self._backoff = Backoff(logger)
        self._wake = asyncio.Event()
        self._checks = drift_throttle(30.0)
        self._is_removed = False
        self._apply_at = inf

    async def restore(self) -> None:
        """Bring the saved tunnel up, and with it the firewall, before any overlay is set up."""
        saved = await self._disk.run_blocking(lambda: journal.load_tunnel(self._disk))
        self._keys = {tunnel_keys.public_key(key): key for key in saved.keys}
        if (config := saved.config) is not None:
            for peer in config.peers:  # the device may still have their sessions, so none is held back
                path = p.new_path(peer, saved.endpoints.get(peer.node_id, ""))
                self._paths[peer.node_id] = p.with_keys(path, peer, config.public_key, -inf)
            self.update(config)
            await self._apply(config)

    def update(self, config: TunnelConfig | None) -> None:
        """Take the leader's configuration; None removes the tunnel."""
        if config is None or not config.plain_address:
            self._port.end_plain_test()  # now, because the peer monitor is about to need its port
            self._heard = set()
        if config != self.config:
            known = self._paths
            self._paths = {}
            self.config = config
            if config:
                for peer in config.peers:
                    path = known.get(peer.node_id) or p.new_path(peer, "")
                    self._paths[peer.node_id] = p.with_keys(path, peer, config.public_key, _now())
            self._apply_at = -inf if config else inf
            self._wake.set()

    async def run(self) -> None:
        """Reconcile until cancelled. The tunnel is left in place."""
        rounds = 0
        due = _now()
        try:
            while True:
                self._wake.clear()
                if is_round := _now() >= due:
                    rounds, due = rounds + 1, _now() + p.ROUND_SECONDS
                if (config := self.config) is None:
                    await self.remove()
                elif is_round:
                    await self._probe(config, verify=rounds % VERIFY_ROUNDS == 0 and self._checks.is_due())
                else:
                    await self._reconcile(config)
                self._publish()
                with suppress(TimeoutError):
                    async with asyncio.timeout_at(None if self._is_removed else min(due, self._apply_at)):
                        await self._wake.wait()
        finally:
            self._port.close()

    async def remove(self) -> None:
        """Remove the device, its rules and the keys."""
        if self._is_removed:
            return
        try:
            await self._port.clear()
            await self._disk.run_blocking(lambda: journal.remove_tunnel(self._disk))
        except (NetworkError, OSError) as error:
            self._backoff.record_failure("tunnel", f"cannot remove the WireGuard tunnel: {error}")
            return
        self._keys = {}
        self._saved = None
        self._ceilings = {}
        self._is_removed = True
        logger.info("WireGuard tunnel removed")

    # ------------------------------------------------------------ device

    async def _reconcile(self, config: TunnelConfig) -> None:
        await self._apply(config)
        await self._save(config)

    async def _apply(self, config: TunnelConfig) -> None:
        now = _now()
        self._is_removed = False
        peers = p.device_peers(config, self._paths, now)
        self._apply_at = min(
            (one.held_until for one in self._paths.values() if one.held_until > now), default=inf
        )
        try:
            key = await self._choose_key(config)
            self._observed = await self._port.apply(TunnelTable(replace(config, peers=()), key, peers))
            await self._steer(config)
        except NetworkError as error:
            self._problem = str(error)
            self._backoff.record_failure("tunnel", f"cannot set up the WireGuard tunnel: {error}")
        else:
            self._problem = ""

    async def _choose_key(self, config: TunnelConfig) -> str:
        """Return the key that the peers expect. A new one is used once the leader has told them of it."""
        adopted = "" if self._keys else await self._port.private_key()
        if adopted and tunnel_keys.public_key(adopted) == config.public_key:
            self._keys = {config.public_key: adopted}
        if not self._keys or list(self._keys)[-1] == config.retired_key:
            key = tunnel_keys.generate(self._entropy.token)
            self._keys[tunnel_keys.public_key(key)] = key
        newest = list(self._keys)[-1]
        self._keys = {one: key for one, key in self._keys.items() if one in (config.public_key, newest)}
        return self._keys.get(config.public_key) or self._keys[newest]

    async def _steer(self, config: TunnelConfig) -> None:
        """Follow the endpoints that the device has learned, and try others where the path is down."""
        endpoints = {}
        for peer in config.peers:
            seen = self._observed.peers.get(peer.public_key)
            if seen is not None and (path := self._paths.get(peer.node_id)) is not None:
                path = p.with_next_endpoint(p.with_observed(path, seen.endpoint), peer)
                self._paths[peer.node_id] = path
                if path.endpoint != seen.endpoint:
                    endpoints[peer.public_key] = path.endpoint
        if endpoints:
            await self._port.set_endpoints(endpoints)

    async def _save(self, config: TunnelConfig) -> None:
        saved = journal.SavedTunnel(
            config=config,
            keys=tuple(self._keys.values()) if self.persists_keys else (),
            endpoints={key: path.last_working for key, path in self._paths.items() if path.last_working},
        )
        if saved != self._saved and await self._backoff.save(
            "tunnel keys", self._disk, journal.save_tunnel, saved
        ):
            self._saved = saved

    # ------------------------------------------------------------ probes

    async def _probe(self, config: TunnelConfig, *, verify: bool) -> None:
        replies = self._port.take_replies()
        for peer, path in self._known(config):
            if (ceiling := self._ceilings.get(peer.node_id)) is not None:
                updated = self._paths[peer.node_id] = p.after_round(path, peer, replies, ceiling)
                verify |= updated.direct.streak <= 1
                if updated.direct.up != path.direct.up:
                    logger.info("direct tunnel path changed: peer=%s up=%s", peer.node_id, updated.direct.up)
        if verify or self._problem or self._apply_at <= _now():
            with self._checks.run():
                await self._reconcile(config)
        self._ceilings = {}
        echoes = []
        for peer, path in self._known(config):
            ceiling = self._ceilings[peer.node_id] = p.mtu_ceiling(self._port.link_mtu(path.endpoint))
            echoes += p.echoes(path, peer, ceiling)
        self._port.send_echoes(echoes)
        if config.plain_address and config is self.config:
            others = [peer.plain_address for peer in config.peers]
            try:
                self._heard = self._port.test_plain(config.plain_address, others, config.data_path_port)
            except NetworkError as error:
                self._backoff.record_failure("plain", str(error))

    def _known(self, config: TunnelConfig) -> list[tuple[TunnelPeer, p.Path]]:
        """Return the peers with their paths. `config` may have been replaced while the device was busy."""
        return [(peer, path) for peer in config.peers if (path := self._paths.get(peer.node_id))]

    # ------------------------------------------------------------ reports

    def _publish(self) -> None:
        if (config := self.config) is None:
            self._on_report(None)
            return
        peers = tuple(
            replace(report, plain=peer.plain_address in self._heard)
            for peer, path in self._known(config)
            if (report := p.peer_report(path, peer))
        )
        self._report = TunnelReport(
            public_key=next(reversed(self._keys), ""),
            backend=self._observed.backend,
            problem=self._problem,
            peers=peers,
        )
        self._on_report(self._report)

    def detailed_report(self) -> TunnelReport:
        """Return the report with the figures that change all the time."""
        keys = {peer.node_id: peer.public_key for peer in self.config.peers} if self.config else {}

        def with_figures(report: PeerReport) -> PeerReport:
            seen = self._observed.peers.get(keys[report.node_id])
            age = max(0.0, self._clock.now() / 1e9 - seen.handshake) if seen and seen.handshake else None
            return replace(report, rtt=self._paths[report.node_id].in_use.rtt, handshake_age=age)

        return replace(
            self._report, peers=tuple(with_figures(one) for one in self._report.peers if one.node_id in keys)
        )
