"""Admission of one command, and the list of the commands that every cluster needs.

A command is validated against the cluster state with all earlier commands of its batch applied. Admission
either raises an error or returns changes and a Result; it leaves orchestration to the planners.
"""

from collections.abc import Mapping

from swarmpy.model.commands import AnyCommand
from swarmpy.model.errors import InvalidArgument
from swarmpy.plan.admission import (
    adoption,
    autoscale,
    canary,
    choices,
    cluster,
    cron,
    files,
    network,
    node,
    rebalance,
    restart,
    service,
    standalone,
    tasks,
    traffic,
)
from swarmpy.plan.admission.volume import commands, moves
from swarmpy.plan.cluster import ca_rotation
from swarmpy.plan.declaration import Admitted, Compound, WithVoters
from swarmpy.plan.rules import Rules
from swarmpy.state.cluster_state import ClusterState

_COMMANDS = (
    *cluster.COMMANDS,
    *ca_rotation.COMMANDS,
    *node.COMMANDS,
    *adoption.COMMANDS,
    *tasks.COMMANDS,
    *service.COMMANDS,
    *restart.COMMANDS,
    *choices.COMMANDS,
    *autoscale.COMMANDS,
    *canary.COMMANDS,
    *traffic.COMMANDS,
    *cron.COMMANDS,
    *rebalance.COMMANDS,
    *files.COMMANDS,
    *network.COMMANDS,
    *standalone.COMMANDS,
    *commands.COMMANDS,
    *moves.COMMANDS,
)
CORE = Rules(commands=_COMMANDS)
"""The rules of a cluster without features."""


def admit(
    now: int, state: ClusterState, command: AnyCommand, voters: Mapping[str, bool], rules: Rules = CORE
) -> Admitted:
    """Return the changes and result of `command` at cluster time `now` (ns). Raises ClusterError.

    `voters` maps each voting Raft member's node ID, including the leader's, to whether it is reachable.
    """
    declaration = rules.table.find(command)
    declaration.check_gate(state)
    if isinstance(declaration.admit, Compound):
        raise InvalidArgument(f"{command.__struct_config__.tag} cannot be a step of another command")
    if isinstance(declaration.admit, WithVoters):
        changes, result = declaration.admit.function(now, state, command, voters)
    else:
        changes, result = declaration.admit(now, state, command)
    return rules.amended(now, state, command, (changes, result))
