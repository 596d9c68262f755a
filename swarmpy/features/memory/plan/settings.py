"""The setting that turns the memory guard on."""

from __future__ import annotations

from msgspec.structs import replace

from swarmpy.model.labels.memory import GUARD_LABEL
from swarmpy.plan import levels
from swarmpy.plan.cluster.switches import Switch

GUARD = Switch(GUARD_LABEL, levels.MEMORY_GUARD, lambda cluster, on: replace(cluster, memory_guard=on))
