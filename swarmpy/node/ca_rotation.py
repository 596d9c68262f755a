"""A node's part in a root CA rotation: apply each phase that the leader announces, then confirm it."""

import asyncio
import logging

from swarmpy.model import messages as m
from swarmpy.node.renewal import CertificateRenewer
from swarmpy.pki.errors import PkiError
from swarmpy.ports import RemoteError, RpcTransport, TransportError

logger = logging.getLogger(__name__)

INITIAL_RETRY_DELAY, MAX_RETRY_DELAY = 0.25, 5.0
"""Bounds of the exponential retry backoff, in seconds."""


class RotationFollower:
    """Follows the phases of `ca_rotation`. It stores nothing: each session announces the phase."""

    def __init__(self, node_id: str, renewal: CertificateRenewer, transport: RpcTransport) -> None:
        self._node_id = node_id
        self._renewal = renewal
        self._transport = transport
        self._step: m.RotationStep | None = None
        self._due = asyncio.Event()

    def announce(self, step: m.RotationStep | None) -> None:
        """Set the current phase, or None outside a rotation. Applying a phase again is harmless."""
        self._step = step
        if step is not None:
            self._due.set()

    async def run(self) -> None:
        """Apply and confirm phases until cancelled."""
        delay = INITIAL_RETRY_DELAY
        last_error = ""
        confirmed = ""
        while True:
            await self._due.wait()
            self._due.clear()
            if (step := self._step) is None:
                continue
            try:
                await self._apply(step)
            except (OSError, TransportError, RemoteError, PkiError) as error:
                if str(error) != last_error:
                    logger.warning("CA rotation phase failed, retrying: phase=%s error=%s", step.id, error)
                self._due.set()
                await asyncio.sleep(delay)
                delay, last_error = min(2 * delay, MAX_RETRY_DELAY), str(error)
            else:
                if step.id != confirmed:
                    logger.info("CA rotation phase confirmed: phase=%s", step.id)
                delay = INITIAL_RETRY_DELAY
                last_error = ""
                confirmed = step.id

    async def _apply(self, step: m.RotationStep) -> None:
        await self._renewal.adopt_roots(step.bundle.encode(), step.issuer.encode())
        await self._transport.close_untrusted()
        await self._renewal.call_leader("ca.confirm", {"node_id": self._node_id, "step": step.id})
