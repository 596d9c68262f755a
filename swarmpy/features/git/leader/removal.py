"""Stops or removes a preview: first its services, then what they used, and last its volumes."""

from contextlib import suppress

from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.model import commands as c
from swarmpy.model.errors import NotFound, Unavailable
from swarmpy.model.ids import random_id
from swarmpy.model.images import repository_of
from swarmpy.model.kinds import CONFIG, NETWORK, SECRET, SERVICE
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.objects import Node
from swarmpy.model.streams import volumes as vs
from swarmpy.plan.lookup.stacks import owned
from swarmpy.plan.nodes.sickness import is_sick
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.volumes.mounts import tasks_using
from swarmpy.streams.calls import open_call
from swarmpy.streams.volume_copy import expect, find_volumes
from swarmpy.streams.volume_lease import Lease


async def stop_preview(leader: LeaderContext, stack: str) -> None:
    """Remove a preview's services, and keep its data. Raises ClusterError."""
    for service in owned(leader.state, SERVICE, stack):
        await leader.submit(c.RemoveService(service=service.id))


async def remove_preview(leader: LeaderContext, stack: str) -> None:
    """Remove what is left of a preview, and then its record. Raises ClusterError if that must wait."""
    await stop_preview(leader, stack)
    for secret in owned(leader.state, SECRET, stack):
        await leader.submit(c.RemoveFile(kind="secret", id=secret.id))
    for config in owned(leader.state, CONFIG, stack):
        await leader.submit(c.RemoveFile(kind="config", id=config.id))
    for network in owned(leader.state, NETWORK, stack):
        await leader.submit(c.RemoveNetwork(network=network.id))
    state = leader.state
    for task in (task for key in state.removed_services_with_tasks() for task in state.tasks_of(key)):
        if task.service_name.startswith(f"{stack}_"):
            raise Unavailable(f"task {task.name} has not stopped")
    for image in state.images:  # one that keeps a name would never expire
        for name in (name for name in image.tags if image.pushed_for.get(repository_of(name)) == stack):
            await leader.submit(c.UntagImage(name=name))
    for node in sorted(state.nodes, key=lambda node: not is_reachable(node) or is_sick(node)):
        await _remove_volumes(leader, node, stack)
    await leader.submit(c.ForgetPreview(stack=stack))


async def _remove_volumes(leader: LeaderContext, node: Node, stack: str) -> None:
    """Remove the volumes that a preview created on the node.

    The preview created a volume if that has its label, or if only its service's image declares it.
    """
    prefix = f"{stack}_"
    names = {
        record.name
        for record in leader.state.volumes_on(node.id)
        if record.name.startswith(prefix) or (record.kept_for and record.kept_for.service.startswith(prefix))
    }
    if not is_reachable(node):
        if names:
            raise Unavailable(f"node {node.hostname} is down, and has volume {min(names)}")
        return
    present = {volume.name: volume for volume in await find_volumes(leader.open_stream, node)}
    labelled = {name for name, volume in present.items() if volume.labels.get(NAMESPACE_LABEL) == stack}
    foreign = {name for name in present if name.startswith(prefix)} - labelled
    for name in sorted((names | {name for name in labelled if name.startswith(prefix)}) - foreign):
        if tasks := tasks_using(leader.state, name, node.id):
            raise Unavailable(f"volume {name} is in use by task {tasks[0].name}")
        lease = Lease(leader, random_id(leader.entropy.token), (name,), [node], "its removal")
        async with lease.held():
            with suppress(NotFound):
                async with open_call(
                    leader.open_stream, node, vs.REMOVE, vs.RemoveParams(name=name)
                ) as stream:
                    await expect(stream, "end")
            await leader.submit(c.ForgetVolume(name=name, node_id=node.id, holder=lease.holder))
