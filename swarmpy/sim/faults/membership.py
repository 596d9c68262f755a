"""Changes of the membership as faults: they strike while all others do.

What belongs here: who is let in, promoted, demoted, lost and removed, and crashes in the middle of it. What
does not: how an operator does that (sim/workloads/operator.py), all other faults (base.py).
"""

from __future__ import annotations

import asyncio
import random

from swarmpy.model.lifecycle import NodeState
from swarmpy.sim.fakes.environment import Box, Stage
from swarmpy.sim.faults.base import Undo, down, fault, nothing, operator_fault
from swarmpy.sim.workloads.operator import Keeper

LATE = 1.5
"""Virtual seconds within which a machine crashes after its part in a change began."""


def _one_of(keeper: Keeper, chance: random.Random, role: str) -> tuple[Box, str] | None:
    """A machine that runs and is to have the role, and its node."""
    world = keeper.cluster.newest_world()
    found = [(box, key) for key, box in keeper.held().items()
             if key in world.nodes and world.nodes[key].view.role == role and box.running]  # fmt: skip
    return chance.choice(found) if found else None


def _soon(stage: Stage, chance: random.Random, box: Box) -> Undo:
    """Kill the machine, or cut its power, in the middle of what it does now."""
    if chance.random() < 0.5:
        box.crash_after = chance.randint(1, 25)

        def spare() -> None:
            box.crash_after = None

        return spare
    over = False
    power = chance.random() < 0.5

    def strike() -> None:
        if not over and box.running:
            down(box, power=power)

    def undo() -> None:
        nonlocal over
        over = True
        box.start()

    stage.net.later(chance.uniform(0.0, LATE), strike)
    return undo


@operator_fault("join-worker", "membership")
def _join_worker(stage: Stage, keeper: Keeper | None, chance: random.Random) -> Undo | None:
    """A new machine joins with the worker token."""
    return _join(keeper, "worker")


@operator_fault("join-manager", "membership")
def _join_manager(stage: Stage, keeper: Keeper | None, chance: random.Random) -> Undo | None:
    """A new machine joins with the manager token."""
    return _join(keeper, "manager")


def _join(keeper: Keeper | None, kind: str) -> Undo | None:
    box = keeper.add(kind) if keeper is not None else None
    if box is None:
        return None
    box.start()
    return nothing


@operator_fault("crash-joining", "membership")
def _crash_joining(stage: Stage, keeper: Keeper | None, chance: random.Random) -> Undo | None:
    """A new machine crashes in the middle of joining."""
    box = keeper.add(chance.choice(("worker", "manager"))) if keeper is not None else None
    if box is None:
        return None
    box.start()
    return _soon(stage, chance, box)


@operator_fault("promote", "membership")
def _promote(stage: Stage, keeper: Keeper | None, chance: random.Random) -> Undo | None:
    """A worker is promoted."""
    return _turn(stage, keeper, chance, "worker", "manager", crash=False)


@operator_fault("demote", "membership")
def _demote(stage: Stage, keeper: Keeper | None, chance: random.Random) -> Undo | None:
    """A manager is demoted; where the quorum would be lost that has to be refused."""
    return _turn(stage, keeper, chance, "manager", "worker", crash=False)


@operator_fault("crash-promoted", "membership")
def _crash_promoted(stage: Stage, keeper: Keeper | None, chance: random.Random) -> Undo | None:
    """A worker crashes in the middle of its promotion."""
    return _turn(stage, keeper, chance, "worker", "manager", crash=True)


@operator_fault("crash-demoted", "membership")
def _crash_demoted(stage: Stage, keeper: Keeper | None, chance: random.Random) -> Undo | None:
    """A manager crashes in the middle of its demotion."""
    return _turn(stage, keeper, chance, "manager", "worker", crash=True)


def _turn(
    stage: Stage, keeper: Keeper | None, chance: random.Random, old: str, new: str, *, crash: bool
) -> Undo | None:
    found = _one_of(keeper, chance, old) if keeper is not None else None
    if keeper is None or found is None or (new == "worker" and not keeper.can_spare(None, demoted=1)):
        return None
    box, node_id = found
    keeper.begin(_as_asked(keeper, node_id, new))
    return _soon(stage, chance, box) if crash else nothing


async def _as_asked(keeper: Keeper, node_id: str, role: str) -> None:
    await keeper.set_role(node_id, role)


@operator_fault("role-flips", "membership")
def _role_flips(stage: Stage, keeper: Keeper | None, chance: random.Random) -> Undo | None:
    """A node is made the other thing and soon what it was, and may be off meanwhile."""
    old, new = chance.choice((("manager", "worker"), ("worker", "manager")))
    found = _one_of(keeper, chance, old) if keeper is not None else None
    if keeper is None or found is None or (new == "worker" and not keeper.can_spare(None, demoted=1)):
        return None
    box, node_id = found
    pause = chance.uniform(0.0, 2.0)
    undo = down(box, power=False) if chance.random() < 0.5 else nothing

    async def flip() -> None:
        if await keeper.set_role(node_id, new):
            await asyncio.sleep(pause)
            await keeper.set_role(node_id, old)

    keeper.begin(flip())
    return undo


@operator_fault("demote-leader", "membership")
def _demote_leader(stage: Stage, keeper: Keeper | None, chance: random.Random) -> Undo | None:
    """The leader is demoted: it has to hand over first."""
    box = next((box for box in stage.up if box.leads()), None)
    node_id = keeper.node_of(box) if keeper is not None and box is not None else ""
    if keeper is None or not node_id or not keeper.can_spare(None, demoted=1):
        return None
    keeper.begin(_as_asked(keeper, node_id, "worker"))
    return nothing


@operator_fault("transfer", "membership")
def _transfer(stage: Stage, keeper: Keeper | None, chance: random.Random) -> Undo | None:
    """The leader hands over to another manager."""
    box = next((box for box in stage.up if box.leads()), None)
    if keeper is None or box is None:
        return None
    keeper.begin(keeper.transfer(box))
    return nothing


@operator_fault("leave", "membership")
def _leave(stage: Stage, keeper: Keeper | None, chance: random.Random) -> Undo | None:
    """A node leaves by itself, and its machine joins again as another."""
    boxes = [box for box in keeper.held().values() if box.running] if keeper is not None else []
    if keeper is None or not boxes:
        return None
    box = chance.choice(boxes)
    if not keeper.can_spare(box) or "node" not in box.program_state:
        return None
    keeper.begin(keeper.leave(box))
    return nothing


@operator_fault("restart", "process")
def _restart(stage: Stage, keeper: Keeper | None, chance: random.Random) -> Undo | None:
    """A program is told to end, and is back after a while, as in an upgrade."""
    boxes = [box for box in stage.up if "node" in box.program_state]
    if keeper is None or not boxes:
        return None
    box = chance.choice(boxes)
    ending = keeper.begin(keeper.end_daemon(box))
    return lambda: ending.add_done_callback(lambda _: box.start())


@operator_fault("remove-node", "membership")
def _remove_node(stage: Stage, keeper: Keeper | None, chance: random.Random) -> Undo | None:
    """A worker that runs is removed by force; its machine joins again as another node."""
    found = _one_of(keeper, chance, "worker") if keeper is not None else None
    if keeper is None or found is None:
        return None
    keeper.begin(_removed(keeper, found[1], force=True))
    return nothing


async def _removed(keeper: Keeper, node_id: str, *, force: bool) -> None:
    await keeper.remove(node_id, force=force)


@operator_fault("remove-lost", "membership")
def _remove_lost(stage: Stage, keeper: Keeper | None, chance: random.Random) -> Undo | None:
    """A worker that is down is removed, though its machine may come back."""
    if keeper is None:
        return None
    lost = [node.id for node in keeper.cluster.newest_world().nodes
            if node.status.state is NodeState.DOWN and node.view.role == "worker"]  # fmt: skip
    if not lost:
        return None
    keeper.begin(_removed(keeper, chance.choice(lost), force=False))
    return nothing


@operator_fault("wipe", "membership")
def _wipe(stage: Stage, keeper: Keeper | None, chance: random.Random) -> Undo | None:
    """A machine's disk is lost; it comes back empty and joins as a new node."""
    boxes = [box for box in stage.up if not box.rotted]
    if keeper is None or not boxes:
        return None
    box = chance.choice(boxes)
    if not keeper.can_spare(box):
        return None
    down(box, power=True)
    keeper.wipe(box)
    return box.start


@fault("amnesia", "disk")
def _amnesia(stage: Stage, chance: random.Random) -> Undo | None:
    """An agent is killed and forgets what it ran; the managers and the Engine know."""
    boxes = [box for box in stage.up if "agent/tasks" in box.platter.live]
    if not boxes:
        return None
    box = chance.choice(boxes)
    undo = down(box, power=False)
    box.platter.erase("agent/tasks")
    return undo
