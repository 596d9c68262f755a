"""What clients ask of updates: settings of all kinds, versions whose containers fail, the way back.

What belongs here: what of a service's spec is about updates, and rollbacks by hand. What does not: asking
(clients.py), judging (sim/checkers/updates.py).

All dice are of their own: everything else that is asked for stays as it was.
"""

from __future__ import annotations

import random
from typing import Any

from swarmpy.model.commands import UpdateService
from swarmpy.model.objects import Service
from swarmpy.sim.runtime.clock import LONGER_THAN_ANY_RUN

SECOND = 10**9
ILL_FATED = 0.5
"""The part of all new versions whose containers fail."""
IMAGES = ("crash", "fleeting", "sick", "broken", "missing")
"""They end at once or soon after, never get healthy, cannot be started, are not to be had."""
BACK = 0.15
"""The part of all changes of a service that take back the one before."""
ATTEMPTS = 2
"""Restart limit of a failing version."""
WINDOWED = 0.3
"""Share of those whose restart policy has a window. It outlasts the run, or they would restart forever."""


def settle(spec: dict[str, Any], dice: random.Random) -> None:
    """How the service is updated and rolled back from now on. Its order stays as it is."""
    spec["UpdateConfig"] = _config(dice, ("pause", "rollback", "continue")) | {
        "Order": spec["UpdateConfig"]["Order"]
    }
    spec.pop("RollbackConfig", None)
    if dice.random() < 0.7:
        order = dice.choice(("stop-first", "start-first"))
        spec["RollbackConfig"] = _config(dice, ("pause", "continue")) | {"Order": order}


def _config(dice: random.Random, actions: tuple[str, ...]) -> dict[str, Any]:
    return {
        "Parallelism": dice.choice((1, 1, 1, 2, 0)),
        "Delay": dice.choice((0, 0, 0, SECOND)),
        "Monitor": dice.choice((SECOND // 2, SECOND, 3 * SECOND)),
        "FailureAction": dice.choice(actions),
        "MaxFailureRatio": dice.choice((0, 0, 0, 0.3, 0.6)),
    }


def doom(spec: dict[str, Any], dice: random.Random) -> None:
    """Some versions fail, and are given up after a while: else the cluster would never come to rest."""
    if dice.random() >= ILL_FATED:
        return
    container = spec["TaskTemplate"]["ContainerSpec"]
    container["Image"] = f"{dice.choice(IMAGES)}:{container['Image'].partition(':')[2]}"
    spec["TaskTemplate"]["RestartPolicy"]["MaxAttempts"] = ATTEMPTS
    if dice.random() < WINDOWED:
        spec["TaskTemplate"]["RestartPolicy"]["Window"] = LONGER_THAN_ANY_RUN


def back(service: Service, dice: random.Random) -> UpdateService | None:
    """Now and then somebody wants the version before."""
    if not service.previous_spec or dice.random() >= BACK:
        return None
    return UpdateService(service=service.id, version=service.version, spec=service.spec, rollback="previous")
