"""Planted bugs that put back the wrong data, which the checkpoints scenario exposes."""

from swarmpy.features.checkpoints.agent.steps import StepRunner
from swarmpy.features.checkpoints.agent.trial import Trial
from swarmpy.features.snapshots.agent import holds
from swarmpy.sim.mutants.base import Patch, bug


@bug("restored-over-write", "a task that was never ready counts as never reached", scenario="checkpoints")
def _restored_over_write() -> list[Patch]:
    async def check(_trial: Trial, *, final: bool) -> str:
        return ""

    return [(Trial, "check", check)]


@bug("restore-forgotten", "a node forgets which volumes it has put back", scenario="checkpoints")
def _restore_forgotten() -> list[Patch]:
    async def is_back(*_: object) -> bool:
        return False

    return [(StepRunner, "_is_back", is_back)]


@bug("checkpoint-too-early", "a copy lacks the old task's last writes", scenario="checkpoints")
def _too_early() -> list[Patch]:
    async def last_pass(*_: object) -> None:
        pass

    return [(holds, "last_pass", last_pass)]


@bug("held-copy-overwritten", "a snapshot overwrites a copy, and leaves its record", scenario="checkpoints")
def _held_copy_overwritten() -> list[Patch]:
    async def claim(*_: object) -> bool:
        return True

    return [(holds, "claim", claim)]
