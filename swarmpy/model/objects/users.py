"""Users, and the grants of stacks."""

from typing import Literal

from msgspec.structs import replace

from swarmpy.model.codec import StrictStruct
from swarmpy.model.objects.base import Object

SUSPENDED = "suspended:"
"""Precedes the digest of a credential that a restore has suspended, so that no version accepts it."""


class Credential(StrictStruct, frozen=True):
    """The SHA-256 (hex) of a user's token or client certificate. A rotation sets `expires_at`."""

    digest: str
    expires_at: int = 0


class Session(StrictStruct, frozen=True, kw_only=True):
    """A sign-in to the dashboard: its SHA-256 (hex), that of the token that opened it, and wall-clock ns."""

    digest: str
    token: str
    began_at: int
    used_at: int


UserRole = Literal["viewer", "deployer", "admin"]


class User(Object, frozen=True, kw_only=True, tag="user"):
    """Someone who may use the managers' TLS listener. Expiry is in wall-clock ns, and 0 means never."""

    name: str
    role: UserRole
    stacks: tuple[str, ...] = ()
    """The stacks that the role applies to. For a viewer, none means all."""
    grants: tuple[str, ...] = ()
    expires_at: int = 0
    credentials: tuple[Credential, ...] = ()
    hosts: tuple[str, ...] = ()
    """The hosts that its docker contexts dial, which the managers' certificates must name."""
    stacks_added: tuple[tuple[str, int], ...] = ()
    """The stacks that it was given after its creation, and when (cluster time, ns)."""
    sessions: tuple[Session, ...] = ()

    @property
    def is_suspended(self) -> bool:
        """Whether it has credentials, and all are suspended."""
        return bool(self.credentials) and all(one.digest.startswith(SUSPENDED) for one in self.credentials)

    def with_suspension(self, *, on: bool) -> User:
        """Return the user with its credentials suspended, or valid again. Its sessions end."""
        prefix = SUSPENDED if on else ""
        changed = (
            replace(one, digest=prefix + one.digest.removeprefix(SUSPENDED)) for one in self.credentials
        )
        return replace(self, credentials=tuple(changed), sessions=())


class StackGrants(Object, frozen=True, kw_only=True, tag="grant"):
    """What a stack's deployers may use beyond the default; see model/grants.py. `id` is the stack's name."""

    grants: tuple[str, ...]
    """Normalized and sorted; never empty."""
