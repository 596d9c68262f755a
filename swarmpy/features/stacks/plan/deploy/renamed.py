"""Names the volumes that a removed stack has left, when its file is deployed under another name.

They are never adopted: the likeness of two names does not prove that the data is the same application's.
"""

from collections.abc import Iterator

from swarmpy.model.objects import Service, User, Volume
from swarmpy.plan.access.roles import restricted
from swarmpy.plan.orchestrator.slots import new_task
from swarmpy.plan.releases.history import stack_of
from swarmpy.plan.volumes.affinity import sharers
from swarmpy.plan.volumes.mounts import task_volumes
from swarmpy.state.cluster_state import ClusterState
lazy from swarmpy.plan.access.view import Visibility

MAX_LISTED = 3


def warnings(state: ClusterState, service: Service, user: User | None = None) -> Iterator[str]:
    """Yield the warnings for a service that a deployment creates, as far as `user` may see the volumes."""
    stack = stack_of(service)
    follow = state.follows.get(stack)
    if not service.view.task_template.container.mounts or (follow and follow.parent):
        return
    task = new_task(state.at, state, service, 1, origin="stack")
    for name, mounted in sorted(task_volumes(state, task, "", service).items()):
        existed = any(copy.created_at <= service.created_at for copy in state.volumes_named(name))
        if existed or not mounted.writable or not name.startswith(f"{stack}_"):
            continue
        suffix = name.removeprefix(stack)
        left = {one.name for one in state.volumes if _is_left_behind(state, one, suffix, service)}
        for other in sorted(one for one in left if _may_see(state, user, one))[:MAX_LISTED]:
            yield (
                f"volume {name} is new, and {other} still has the data of the removed stack "
                f"{other.removesuffix(suffix)}. To use that data, deploy under the old name, or run "
                f"'swarmpy volume export {other} data.tar' and 'swarmpy volume import --stop --overwrite "
                f"{name} data.tar', which discards what {name} has by then"
            )


def _is_left_behind(state: ClusterState, volume: Volume, suffix: str, service: Service) -> bool:
    """Return whether the volume and a removed user of it differ from the new ones only in their stack."""
    if not volume.name.endswith(suffix) or volume.missing or volume.name in sharers(state.services):
        return False
    stack = volume.name.removesuffix(suffix)
    namesake = stack + service.name.removeprefix(stack_of(service))
    was_used = any(user.service == namesake for user in volume.users)
    return was_used and all(stack_of(other) != stack for other in state.services)


def _may_see(state: ClusterState, user: User | None, volume: str) -> bool:
    limited = restricted(user)
    if limited is None:
        return True
    return Visibility(state, limited).sees_volume(volume)
