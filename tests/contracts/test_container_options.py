"""Container options on a real Engine: the Engine accepts them and the kernel applies them."""

import base64
import json
from typing import Any

import pytest

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.messages import AssignedTask
from swarmpy.plan.agent.tasks.container import create_body
from swarmpy.plan.template import NodeContext
from swarmpy.ports import Engine, LogQuery
from tests.contracts.dockerd import IMAGE
from tests.contracts.engines import RealHarness, until

pytestmark = pytest.mark.lab

ALLOW_ALL_PROFILE = base64.b64encode(b'{"defaultAction": "SCMP_ACT_ALLOW"}').decode()


@pytest.mark.parametrize(
    ("container", "resources", "shown"),
    [
        pytest.param({}, {"Limits": {"NanoCPUs": 1_000_000}}, "NoNewPrivs:\t0", marks=pytest.mark.full),
        ({}, {"Limits": {"MemoryBytes": 2**25}, "SwapBytes": 0, "MemorySwappiness": -1}, "Seccomp:\t2"),
        ({"Privileges": {"NoNewPrivileges": True}}, {}, "NoNewPrivs:\t1"),
        ({"Privileges": {"Seccomp": {"Mode": "unconfined"}}}, {}, "Seccomp:\t0"),
        ({"Privileges": {"Seccomp": {"Mode": "custom", "Profile": ALLOW_ALL_PROFILE}}}, {}, "Seccomp:\t2"),
        ({"Privileges": {"AppArmor": {"Mode": "disabled"}, "SELinuxContext": {"Disable": True}}}, {}, "Seccomp"),
        ({"Mounts": [{"Type": "tmpfs", "Target": "/data", "TmpfsOptions": {"SizeBytes": 4096}}]}, {}, "noexec"),
        (
            {"Mounts": [{"Type": "tmpfs", "Target": "/data", "ReadOnly": True, "TmpfsOptions": {
                "SizeBytes": 4096, "Mode": 0o1700, "Options": [["exec"], ["uid", "5"]],
            }}]},
            {},
            "/data tmpfs ro,nosuid,nodev,relatime,size=4k,mode=1700,uid=5",
        ),
    ],
)  # fmt: skip
def test_container_options_are_applied(
    house: RealHarness, container: dict[str, Any], resources: dict[str, Any], shown: str
) -> None:
    script = "busybox grep -E 'NoNewPrivs|Seccomp:' /proc/self/status; busybox grep /data /proc/mounts; true"
    template = {
        "ContainerSpec": {"Image": IMAGE, "Command": ["sh", "-c", script], **container},
        "Resources": resources,
    }
    task = AssignedTask(
        id="t", service_id="s", service_name="web", slot=1, node_id="n1", template=json.dumps(template),
        endpoint="{}", desired=TaskState.RUNNING,
    )  # fmt: skip

    async def scenario(engine: Engine) -> None:
        key = await engine.create("c1", create_body(task, NodeContext("n1"), "c", {})[0])
        await engine.start(key)

        async def over() -> bool:
            return (await engine.inspect(key)).state == "exited"

        await until(over)
        said = b"".join([frame.data async for frame in engine.logs(key, LogQuery())]).decode()
        assert shown in said

    house.run(scenario)
