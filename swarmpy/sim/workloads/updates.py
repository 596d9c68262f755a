"""Random update settings, failing service versions and manual rollbacks.

Callers pass a separate RNG, which leaves the workload's other random choices unchanged.
"""

import random
from typing import Any

from swarmpy.model.commands import UpdateService
from swarmpy.model.objects import Service
from swarmpy.sim.runtime.clock import LONGER_THAN_ANY_RUN

SECOND = 10**9
FAILING_UPDATE_RATE = 0.5
"""Fraction of new versions whose containers fail."""
FAILING_IMAGES = ("crash", "fleeting", "sick", "broken", "missing")
"""Images that exit at once, exit soon, never become healthy, fail to start or do not exist."""
ROLLBACK_RATE = 0.15
"""Fraction of service changes that are rollbacks."""
MAX_RESTART_ATTEMPTS = 2
"""Restart limit of a failing version."""
RESTART_WINDOW_RATE = 0.3
"""Fraction of failing versions with a restart window. It outlasts the run, so that restarts end."""


def randomize_update_config(spec: dict[str, Any], rng: random.Random) -> None:
    """Randomize the spec's update and rollback configs, keeping the update order."""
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
    """Randomly switch to a failing image, with limited restarts so that the cluster can converge."""
    if rng.random() >= FAILING_UPDATE_RATE:
        return
    container = spec["TaskTemplate"]["ContainerSpec"]
    container["Image"] = f"{rng.choice(FAILING_IMAGES)}:{container['Image'].partition(':')[2]}"
    spec["TaskTemplate"]["RestartPolicy"]["MaxAttempts"] = MAX_RESTART_ATTEMPTS
    if rng.random() < RESTART_WINDOW_RATE:
        spec["TaskTemplate"]["RestartPolicy"]["Window"] = LONGER_THAN_ANY_RUN


def maybe_roll_back(service: Service, rng: random.Random) -> UpdateService | None:
    """Occasionally return a command that rolls `service` back."""
    if not service.previous_spec or rng.random() >= ROLLBACK_RATE:
        return None
    return UpdateService(service=service.id, version=service.version, spec=service.spec, rollback="previous")
