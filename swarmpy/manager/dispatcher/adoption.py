"""Collects a node's running tasks in its first session after a restore (see `plan.admission.adoption`)."""

import asyncio

from swarmpy.manager.dispatcher.heartbeats import Submit
from swarmpy.manager.dispatcher.session import Session
from swarmpy.model import messages as m
from swarmpy.model.commands import AdoptTask
from swarmpy.model.objects import Node, Task, TaskStatus

MAX_TASKS = 5000
"""The most tasks that one node can have adopted."""


async def adopt_tasks(session: Session, node: Node, submit: Submit) -> None:
    """Submit the node's tasks for adoption, then confirm the node. Raises TransportError or ClusterError."""
    answers = session.running_tasks = asyncio.Queue(MAX_TASKS + 1)
    await session.send(m.TasksRequest())
    for _ in range(MAX_TASKS):
        answer = await answers.get()
        if answer.task is None:
            break
        await submit(AdoptTask(node=node.id, task=_as_task(answer.task, answer.status), image=answer.image))
    session.running_tasks = None
    await submit(AdoptTask(node=node.id))


def _as_task(task: m.AssignedTask, status: TaskStatus) -> Task:
    return Task(
        id=task.id,
        service_id=task.service_id,
        service_name=task.service_name,
        slot=task.slot,
        template=task.template,
        endpoint=task.endpoint,
        networks=task.networks,
        generic=task.generic,
        status=status,
    )
