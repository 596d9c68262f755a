"""Admission of the expiry of pushed images."""

from swarmpy.features.disks.plan import needs
from swarmpy.model.commands import ExpireImages, Result
from swarmpy.plan.declaration import ROUTINE, Admitted, Declaration
from swarmpy.state.cluster_state import ClusterState


def _admit_expire(now: int, state: ClusterState, _command: ExpireImages) -> Admitted:
    return needs.expire_pushed(now, state), Result()


COMMANDS = (Declaration(ExpireImages, _admit_expire, audit=ROUTINE),)
