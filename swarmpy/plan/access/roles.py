"""What each role may do."""

from typing import Literal

from swarmpy.model.audit import Caller
from swarmpy.model.errors import PermissionDenied
from swarmpy.model.objects import User
from swarmpy.state.cluster_state import ClusterState

Action = Literal["read", "logs", "read-values", "deploy", "exec", "admin"]
READ: Action = "read"
LOGS: Action = "logs"
READ_VALUES: Action = "read-values"
DEPLOY: Action = "deploy"
EXEC: Action = "exec"
ADMIN: Action = "admin"
ACTIONS = (READ, LOGS, READ_VALUES, DEPLOY, EXEC, ADMIN)
USER_GRANTS = (EXEC,)
"""The actions that are granted to a deployer one by one."""
_BY_ROLE = {"viewer": (READ, LOGS), "deployer": (READ, LOGS, READ_VALUES, DEPLOY), "admin": ACTIONS}


def actions_of(user: User | None) -> tuple[str, ...]:
    """Return what the user may do in its stacks. None stands for the local socket."""
    if user is None:
        return ACTIONS
    granted = (action for action in USER_GRANTS if action in user.grants and user.role == "deployer")
    return (*_BY_ROLE[user.role], *granted)


def restricted(user: User | None) -> User | None:
    """Return the user if permissions apply to it: None for an admin, as for the local socket."""
    return user if user is not None and user.role != "admin" else None


def calling_user(state: ClusterState, caller: Caller | None) -> User | None:
    """Return the user who sent a command, or None if it came from a local socket or from the cluster itself.

    Raises PermissionDenied if the user was removed while the command was on its way.
    """
    if caller is None or not caller.user_id:
        return None
    if (user := state.users.get(caller.user_id)) is None:
        raise PermissionDenied(f"user {caller.user} has been removed")
    return user
