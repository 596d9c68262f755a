"""Admission of `service rebalance`: stores each service's planned moves, and leaves its spec alone."""

from msgspec.structs import replace

from swarmpy.model.commands import RebalanceServices, Result
from swarmpy.model.errors import FailedPrecondition, NotFound
from swarmpy.plan.declaration import Admitted, Declaration
from swarmpy.plan.rebalance.progress import RUNNING, is_running
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState


def rebalance(now: int, state: ClusterState, command: RebalanceServices) -> Admitted:
    """Admit POST /swarmpy/v1/rebalance. Raises ClusterError. The mover cancels a plan that is out of date."""
    changes: list[Change] = []
    for key, plan in command.plans.items():
        if (service := state.services.get(key)) is None:
            raise NotFound(f"service {key} not found")
        if is_running(service):
            raise FailedPrecondition(
                f"another rebalance of {service.name} has just started: run the command again to follow it"
            )
        status = replace(plan, state=RUNNING, started_at=now)
        changes.append(Put(replace(service, rebalance=status), "service rebalance"))
    return changes, Result()


COMMANDS = (Declaration(RebalanceServices, rebalance),)
