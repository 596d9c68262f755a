"""The survey of the nodes that a deployment's planner needs."""

import asyncio

from swarmpy.api.volumes import image_volumes
from swarmpy.features.stacks.plan.deploy import Stack, Survey
from swarmpy.features.stacks.streams import inspect_sources
from swarmpy.model.kinds import SERVICE
from swarmpy.plan.lookup.stacks import owned
from swarmpy.ports import ControlPlane
from swarmpy.state.cluster_state import ClusterState


async def survey(control: ControlPlane, state: ClusterState, stack: Stack, local_node: str) -> Survey:
    """Ask about the bind sources and, for a stack that is recreated, the volumes of its images."""
    services = owned(state, SERVICE, stack.name) if stack.recreate else ()
    tasks = [task for service in services for task in state.tasks_of(service.id) if task.status.container_id]
    binds, volumes = await asyncio.gather(
        inspect_sources(control.open_stream, state, stack), image_volumes.collect(control, state, tasks)
    )
    return Survey(binds.sources, binds.problems, local_node, volumes.paths)
