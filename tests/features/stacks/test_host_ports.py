"""A deployment takes no port from a node's program, unless the stack has it already or is rolled back."""

import pytest

from swarmpy.features.stacks.plan.deploy import StackError
from swarmpy.model.network.host_usage import HostPort, HostUsage
from tests.features.stacks.harness import StackHarness, node, service

SSHD = HostUsage(ports=(HostPort(2222, 2222, "tcp", "", "program sshd"),))


def publishing(name):
    return service(name, EndpointSpec={"Ports": [{"TargetPort": 22, "PublishedPort": 2222}]})


def test_only_a_new_port_is_refused():
    stage = StackHarness(node("m1"), node("w1", host=SSHD))
    with pytest.raises(StackError, match="used by program sshd on node w1"):
        stage.deploy(publishing("s_git"))
    assert not stage.state.services.rows

    [step] = stage.deploy(publishing("s_git"), exact_files=True)
    assert any("sshd" in warning for warning in step.warnings)
    stage.deploy(publishing("s_forge"), prune=True)
    assert [one.name for one in stage.state.services] == ["s_forge"]
