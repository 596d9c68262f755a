"""Builds the inputs of the agent's task planner, and runs it."""

import json

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.messages import AssignedTask
from swarmpy.model.objects import TaskStatus
from swarmpy.plan.agent.tasks import model as n
from swarmpy.plan.agent.tasks import reconcile as p
from swarmpy.plan.agent.tasks.container import TASK_LABEL
from swarmpy.plan.template import NodeContext

NODE = NodeContext("n1", "host-1", "linux", "x86_64")
TEMPLATE = json.dumps(
    {"ContainerSpec": {"Image": "web:1", "Env": ["SLOT={{.Task.Slot}}"], "StopGracePeriod": 3_000_000_000}}
)


def assigned(desired: TaskState = TaskState.RUNNING, template: str = TEMPLATE) -> AssignedTask:
    return AssignedTask(
        id="t", service_id="s", service_name="web", slot=2, node_id="n1", template=template,
        endpoint="{}", desired=desired,
    )  # fmt: skip


def local(state: TaskState, desired: TaskState = TaskState.RUNNING, **more: object) -> n.LocalTask:
    status = TaskStatus(state=state, container_id="c" if state >= TaskState.READY else "")
    return n.LocalTask(assigned=assigned(desired), status=status, **more)  # type: ignore[arg-type]  # by name


def container(state: str, **more: object) -> n.Container:
    return n.Container(id="c", state=state, labels={TASK_LABEL: "t"}, **more)  # type: ignore[arg-type]  # by name


def decide(task: n.LocalTask | None, *containers: n.Container, complete: bool = True) -> list[n.Action]:
    tasks = {"t": task} if task else {}
    return list(p.plan(7, n.WorkerState(NODE, "cluster", tasks, containers, complete=complete)))
