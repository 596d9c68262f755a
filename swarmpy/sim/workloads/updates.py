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
FAILING_UPDATE_RATE = 0.5
"""The part of all new versions whose containers fail."""
FAILING_IMAGES = ("crash", "fleeting", "sick", "broken", "missing")
"""They end at once or soon after, never get healthy, cannot be started, are not to be had."""
ROLLBACK_RATE = 0.15
"""The part of all changes of a service that take back the one before."""
MAX_RESTART_ATTEMPTS = 2
"""Restart limit of a failing version."""
RESTART_WINDOW_RATE = 0.3
"""Share of those whose restart policy has a window. It outlasts the run, or they would restart forever."""


def randomize_update_config(spec: dict[str, Any], rng: random.Random) -> None:
    """How the service is updated and rolled back from now on. Its order stays as it is."""
    spec["UpdateConfig"] = _random_config(rng, ("pause", "rollback", "continue")) | {
        "Order": spec["UpdateConfig"]["Order"]
    }
    spec.pop("RollbackConfig", None)
    if rng.random() < 0.7:
        order = rng.choice(("stop-first", "start-first"))
        spec["RollbackConfig"] = _random_config(rng, ("pause", "continue")) | {"Order": order}


def _random_config(rng: random.Random, actions: tuple[str, ...]) -> dict[str, Any]:
    return {
        "Parallelism": rng.choice((1, 1, 1, 2, 0)),
        "Delay": rng.choice((0, 0, 0, SECOND)),
        "Monitor": rng.choice((SECOND // 2, SECOND, 3 * SECOND)),
        "FailureAction": rng.choice(actions),
        "MaxFailureRatio": rng.choice((0, 0, 0, 0.3, 0.6)),
    }


def maybe_use_failing_image(spec: dict[str, Any], rng: random.Random) -> None:
    """Some versions fail, and are given up after a while: else the cluster would never come to rest."""
    if rng.random() >= FAILING_UPDATE_RATE:
        return
    container = spec["TaskTemplate"]["ContainerSpec"]
    container["Image"] = f"{rng.choice(FAILING_IMAGES)}:{container['Image'].partition(':')[2]}"
    spec["TaskTemplate"]["RestartPolicy"]["MaxAttempts"] = MAX_RESTART_ATTEMPTS
    if rng.random() < RESTART_WINDOW_RATE:
        spec["TaskTemplate"]["RestartPolicy"]["Window"] = LONGER_THAN_ANY_RUN


def maybe_roll_back(service: Service, rng: random.Random) -> UpdateService | None:
    """Now and then somebody wants the version before."""
    if not service.previous_spec or rng.random() >= ROLLBACK_RATE:
        return None
    return UpdateService(service=service.id, version=service.version, spec=service.spec, rollback="previous")
