"""Admission agrees with a real Engine: what it refuses cannot run, and what is just within a limit runs."""

import json

import pytest

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.messages import AssignedTask
from swarmpy.plan.agent.tasks.container import create_body
from swarmpy.plan.template import NodeContext
from swarmpy.ports import Engine, EngineError
from tests.contracts.dockerd import IMAGE
from tests.contracts.engines import RealHarness, until
from tests.plan.admission.limit_tables import ADMITTED, REFUSED, Json

pytestmark = [pytest.mark.lab, pytest.mark.full]


@pytest.mark.parametrize(
    ("template", "runs"), [*((one, False) for one, _ in REFUSED), *((one, True) for one in ADMITTED)]
)
def test_the_engine_agrees(house: RealHarness, template: Json, runs: bool) -> None:
    fields = {"Image": IMAGE, "Command": ["true"], **template.get("ContainerSpec", {})}
    task = AssignedTask(
        id="t" * 25, service_id="s" * 25, service_name="web", slot=1, node_id="n1", endpoint="{}",
        template=json.dumps(template | {"ContainerSpec": fields}), desired=TaskState.RUNNING,
    )  # fmt: skip

    async def scenario(engine: Engine) -> None:
        try:
            key = await engine.create("c1", create_body(task, NodeContext("n1", "n1"), "c", {})[0])
            await engine.start(key)
        except EngineError:
            if runs:
                raise
            return

        async def over() -> bool:
            return (await engine.inspect(key)).state == "exited"

        await until(over)
        assert ((await engine.inspect(key)).exit_code == 0) == runs

    house.run(scenario)
