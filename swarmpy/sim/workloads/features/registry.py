"""The features by name, and the choice of some for a seed."""

import random

from swarmpy.sim.workloads.features.base import Feature
from swarmpy.sim.workloads.features.databases import Databases
from swarmpy.sim.workloads.features.routes import Routes
from swarmpy.sim.workloads.features.stacks import Stacks
from swarmpy.sim.workloads.features.users import Users
from swarmpy.sim.workloads.features.wireguard import Tunnels

FEATURES: dict[str, type[Feature]] = {
    "users": Users, "routes": Routes, "stacks": Stacks, "databases": Databases, "tunnels": Tunnels,
}  # fmt: skip
FEATURE_COUNTS = (0, 0, 0, 1, 1, 1, 2, len(FEATURES))
"""How many features a seed has. All of them in every seed would double the time of a run."""


def choose_features(rng: random.Random) -> list[str]:
    """Return the names of a random subset of the features."""
    return sorted(rng.sample(sorted(FEATURES), rng.choice(FEATURE_COUNTS)))
