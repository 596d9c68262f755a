"""Node-local volumes as placement sees them: where each slot's data is, and who may write to it."""

from importlib import import_module
from typing import Any

_RELEASED = dict.fromkeys(
    ("check_move", "drain_moves", "services_needing", "volumes_moving_with"), "volume_lifecycle.moves"
)
_RELEASED["is_quiesced"] = "volumes.mounts"


def __getattr__(name: str) -> Any:
    """Return a name that version 0.2.0 exported. Importing it at once would be a cycle."""
    if name not in _RELEASED:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(f"swarmpy.plan.{_RELEASED[name]}"), name)
