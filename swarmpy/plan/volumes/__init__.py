"""Node-local volumes: where each slot's data is, and the holds under which it is copied."""

from swarmpy.plan.volumes.mounts import is_quiesced
from swarmpy.plan.volumes.moves import check_move, drain_moves, services_needing, volumes_moving_with

__all__ = ["check_move", "drain_moves", "is_quiesced", "services_needing", "volumes_moving_with"]
