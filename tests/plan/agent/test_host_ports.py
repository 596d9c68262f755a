"""Which host-mode ports are flushed after a change."""

from dataclasses import replace

from swarmpy.model.network.dataplane import HostBinding
from swarmpy.plan.agent.network.host_ports import to_flush

OLD = HostBinding("udp", "", 514, 5140, "/netns/old")
NEW, GONE = replace(OLD, sandbox="/netns/new"), replace(OLD, sandbox="")
OTHER = HostBinding("udp", "", 53, 53, "/netns/other")


def test_only_changed_ports_are_flushed() -> None:
    assert to_flush({OLD, OTHER}, {OLD, OTHER}) == set()
    assert to_flush({OTHER}, {OLD, OTHER}) == {OLD}
    assert to_flush({OLD, OTHER}, {OTHER}) == {GONE}
    assert to_flush({OLD, OTHER}, {NEW, OTHER}) == {GONE, NEW}


def test_flows_of_a_container_that_shares_the_port_stay_valid() -> None:
    assert to_flush({OLD, NEW}, {NEW}) == {GONE, NEW}
