"""What a deployer may clone: only what it could read in the source anyway."""

from collections.abc import Iterable

from swarmpy.features.clones.plan.copies import Copy
from swarmpy.model.errors import PermissionDenied
from swarmpy.model.objects import User
from swarmpy.model.snapshots import is_path
from swarmpy.model.specs import ServiceSpec
from swarmpy.plan.access import fields, specs
from swarmpy.plan.access.commands import check_volume
from swarmpy.plan.access.ownership import Owner
from swarmpy.plan.access.roles import EXEC, actions_of
from swarmpy.state.cluster_state import ClusterState


def check_specs(state: ClusterState, source: str, views: Iterable[ServiceSpec]) -> None:
    """Raise PermissionDenied if a service has a secret, a mount or another power only from an admin."""
    owner = Owner(state, source)
    for view in views:
        if powerful := [need for need in fields.needs(owner, view) if specs.is_powerful(need)]:
            context = f". Service {view.name} has that from an admin, so a deployer cannot clone it"
            raise specs.refusal(source, powerful, context)


def check_data(state: ClusterState, user: User, copies: Iterable[Copy]) -> None:
    """Raise PermissionDenied unless the user could export each volume, and read each folder in its task."""
    for copy in copies:
        if not is_path(copy.source):
            check_volume(state, user, copy.source)
        elif EXEC not in actions_of(user):
            raise PermissionDenied(
                f"copying the bind mount {copy.source} needs the grant exec, as reading it in a task does: "
                f"an admin gives it with 'swarmpy user update --grant-add exec {user.name}'"
            )


def readers(state: ClusterState, target: str) -> list[str]:
    """Return the users, other than admins, who get access to the source's data through the clone."""
    return sorted(f"{user.name} ({user.role})" for user in state.users if target in user.stacks)
