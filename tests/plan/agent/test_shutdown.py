"""The time limits of a host shutdown. tests/sim/scenarios/test_host_shutdown.py has the whole procedure."""

import json
import re

import pytest

from swarmpy.host import installation, probe
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.messages import AssignedTask
from swarmpy.model.objects import Attachment
from swarmpy.model.specs import SECOND
from swarmpy.plan.agent.tasks import shutdown


def task(grace: int, drain: int, desired: TaskState = TaskState.RUNNING) -> AssignedTask:
    return AssignedTask(
        id="t", service_id="s", service_name="db", slot=1, node_id="n", endpoint="{}", desired=desired,
        template=json.dumps({"ContainerSpec": {"StopGracePeriod": grace * SECOND}}),
        service_labels={"io.swarmpy.drain-delay": str(drain)}, networks=(Attachment(network_id="net"),),
    )  # fmt: skip


def test_the_leader_gets_the_time_to_drain() -> None:
    tasks = [task(grace=10, drain=30)]
    assert shutdown.overdue(44, 0, tasks) == []
    assert shutdown.overdue(45, 0, tasks) == ["t"]
    assert shutdown.overdue(5, 5, tasks) == ["t"]
    assert shutdown.overdue(45, 45, [task(10, 30, TaskState.SHUTDOWN)]) == []


@pytest.mark.parametrize("grace", [0, 600, 1200])
def test_the_longest_drain_delay_leaves_the_grace_period_within_the_units_timeout(grace: int) -> None:
    [minutes] = re.findall(r"TimeoutStopSec=(\d+)min", probe.packaged_units()[installation.SHUTDOWN_UNIT])
    slow = task(grace, drain=3600)
    assert shutdown.stop_time(slow) + grace < shutdown.deadline([slow]) < int(minutes) * 60
