"""Requests volume moves and follows them in the cluster state. A move continues if its API request ends."""

from collections.abc import Awaitable, Callable
from typing import Any

from swarmpy.model.commands import MoveVolume
from swarmpy.model.errors import FailedPrecondition, error_from_name
from swarmpy.model.objects import Node, VolumeMove
from swarmpy.model.specs import SECOND
from swarmpy.plan.volume_lifecycle.moves import drain_moves, volumes_moving_with
from swarmpy.ports import ControlPlane
from swarmpy.streams.kept_data import ways_back_since
from swarmpy.streams.volume_move import running_slots, wait_running

POLL_INTERVAL = 2.0
"""Seconds after which the cluster state is checked again, even if this manager has seen no change."""
QUEUED_NOTICE = 2 * SECOND
"""How long (ns) a move is queued before that is reported."""

Emit = Callable[[dict[str, Any]], Awaitable[None]]
"""Receives progress events, as documented for the API."""


class VolumeMoves:
    """Serves the moves of one request. All methods raise ClusterError."""

    def __init__(self, control: ControlPlane, new_id: Callable[[], str], emit: Emit) -> None:
        self._control = control
        self._new_id = new_id
        self._emit = emit

    async def move(
        self, name: str, source: Node, target: Node, *, overwrite: bool = False, snapshot: bool = True
    ) -> None:
        """Move a volume and all others that its tasks use, and wait for the tasks to run."""
        state = await self._control.read_state()
        names = volumes_moving_with(state, name, source.id)
        display = _Display(self._emit, names, source, target, running_slots(state, names, source.id))
        request = MoveVolume(
            id=self._new_id(),
            name=name,
            node_id=source.id,
            target=target.id,
            overwrite=overwrite,
            skips_snapshot=not snapshot,
        )
        await self._follow((await self._control.submit(request)).id, name, source, display)
        for line in ways_back_since(state, await self._control.read_state(), names, overwrite=overwrite):
            await self._emit({"message": line})
        if display.running:
            await self._emit({"message": f"Starting the tasks on {target.hostname}"})
            if not await wait_running(self._control, names, target.id, len(display.running)):
                warning = f"the tasks are not running on {target.hostname} yet: see `swarmpy service ps`"
                await self._emit({"warning": warning})
        moved = f"Moved volume {', '.join(names)} to {target.hostname}"
        await self._emit({"message": f"{moved}; the old copy remains on {source.hostname}"})

    async def move_all(self, source: Node) -> None:
        """Move the volumes that replicated services use off a node, one group at a time."""
        while True:
            state = await self._control.read_state()
            moves = drain_moves(state, source.id)
            if not moves:
                return
            names, target_id = moves[0]
            await self.move(names[0], source, state.nodes[target_id])

    async def _follow(self, move_id: str, name: str, source: Node, display: _Display) -> None:
        """Show a move's progress, and return once the move is committed.

        The wait uses this manager's own copy of the cluster state, so it continues through a leader election.
        """
        state = await self._control.read_state()
        while (volume := state.volume_on(name, source.id)) and volume.move and volume.move.id == move_id:
            if volume.move.phase == "failed":
                raise error_from_name(volume.move.error_code, volume.move.error)
            if volume.move.phase != "queued" or state.at > volume.move.since + QUEUED_NOTICE:
                await display.show(volume.move)
            state = await self._control.wait_changed(state.version, timeout=POLL_INTERVAL)
        if volume is None or volume.moved_to != display.target.id:
            raise FailedPrecondition(f"the move of volume {name} was cancelled")


class _Display:
    """Turns the changes of a move into progress events. `running` are the slots that the move stops."""

    def __init__(
        self, emit: Emit, names: tuple[str, ...], source: Node, target: Node, running: list[str]
    ) -> None:
        self._emit = emit
        self._names = ", ".join(names)
        self._shown = ("", 0)
        self.target = target
        self.running = running
        self._messages = {
            "queued": f"Waiting for {source.hostname} and {target.hostname}, and for any earlier move",
            "copying": f"Copying volume {self._names} from {source.hostname} to {target.hostname}",
            "stopping": f"Stopping {', '.join(running)} on {source.hostname}" if running else "",
            "finishing": "Copying the rest, and verifying the copy",
        }

    async def show(self, move: VolumeMove) -> None:
        """Emit what has changed since the last call."""
        (phase, copied), self._shown = self._shown, (move.phase, move.copied)
        if move.phase != phase and (message := self._messages.get(move.phase)):
            await self._emit({"message": message})
        if self.running and move.fallback and phase in ("", "queued") and move.phase != "queued":
            await self._emit({"warning": f"the tasks stop for the whole copy: {move.fallback}"})
        if move.copied not in (0, copied):
            await self._emit({"volume": self._names, "bytes": move.copied, "total": move.total or None})
