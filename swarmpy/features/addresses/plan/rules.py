"""What addresses add to the cluster's rules."""

from collections.abc import Iterable, Mapping

from swarmpy.features.addresses.plan import (
    admission,
    dns_admission,
    dns_problems,
    floating_status,
    host_ports,
    members,
    public_addresses,
)
from swarmpy.model.network.resolution import Resolution
from swarmpy.plan.problem_types import Problem
from swarmpy.plan.rules import DnsCheck, Rules
from swarmpy.state.cluster_state import ClusterState
lazy from swarmpy.features.addresses.plan.direct_hosts import direct_host_risks, hosts_by_name


def _names_to_resolve(state: ClusterState) -> Iterable[str]:
    return hosts_by_name(state)


def _dns_risks(state: ClusterState, answers: Mapping[str, Resolution]) -> Iterable[Problem]:
    return direct_host_risks(state, answers)


RULES = Rules(
    dns_checks=(DnsCheck(_names_to_resolve, _dns_risks),),
    commands=(*admission.COMMANDS, *dns_admission.COMMANDS, *members.COMMANDS),
    amendments=(public_addresses.check_label,),
    problems=(
        floating_status.floating_problems,
        floating_status.suspended_addresses,
        dns_problems.dns_problems,
    ),
    risks=(floating_status.lone_holders, host_ports.risks),
    notes=(host_ports.notes,),
)
