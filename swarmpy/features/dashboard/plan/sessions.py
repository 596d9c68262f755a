"""The sessions of the dashboard. They are stored with their user, so that they work on every manager.

Times are wall-clock ns.
"""

from msgspec.structs import replace

from swarmpy.model import commands as c
from swarmpy.model.errors import PermissionDenied
from swarmpy.model.objects import Session, User
from swarmpy.plan.declaration import ROUTINE, Admitted, Declaration
from swarmpy.plan.problem_types import HOUR, MINUTE
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState

LIFETIME, IDLE_TIMEOUT = 12 * HOUR, HOUR
RENEWAL_INTERVAL = 10 * MINUTE
"""How often the use of a session is recorded, since that is a write to the Raft log."""
MAX_SESSIONS = 20
"""The most sessions that one user may have. A further sign-in ends the least recently used session."""


def is_current(now: int, session: Session) -> bool:
    """Return whether the session has not expired.

    Times far in the future count as expired too, so a session that was opened while the clock was far ahead
    ends when the clock is corrected.
    """
    return abs(now - session.began_at) < LIFETIME and abs(now - session.used_at) < IDLE_TIMEOUT


def find(state: ClusterState, digest: str) -> tuple[User, Session] | None:
    """Return the session with this hash and its user, even if either has expired."""
    for user in state.indexes["user", "session"].get(digest, {}).values():
        return user, next(one for one in user.sessions if one.digest == digest)
    return None


def _sign_in(_now: int, state: ClusterState, command: c.SignIn) -> Admitted:
    session = command.session
    if (user := state.user_with(session.token)) is None:
        raise PermissionDenied("the token has just been replaced, or its user removed")
    current = (one for one in user.sessions if is_current(session.began_at, one))
    sessions = (*sorted(current, key=lambda one: one.used_at), session)[-MAX_SESSIONS:]
    return [Put(replace(user, sessions=sessions), "signed in")], c.Result(id=user.id)


def _renew(_now: int, state: ClusterState, command: c.RenewSession) -> Admitted:
    if (found := find(state, command.digest)) is None or found[1].used_at + RENEWAL_INTERVAL > command.at:
        return [], c.Result()
    user, session = found
    sessions = tuple(replace(one, used_at=command.at) if one is session else one for one in user.sessions)
    return [Put(replace(user, sessions=sessions), "session used")], c.Result(id=user.id)


def _sign_out(_now: int, state: ClusterState, command: c.SignOut) -> Admitted:
    if (found := find(state, command.digest)) is None:
        return [], c.Result()
    user, session = found
    sessions = tuple(one for one in user.sessions if one is not session)
    return [Put(replace(user, sessions=sessions), "signed out")], c.Result(id=user.id)


COMMANDS = (
    Declaration(c.SignIn, _sign_in),
    Declaration(c.RenewSession, _renew, audit=ROUTINE),
    Declaration(c.SignOut, _sign_out),
)
