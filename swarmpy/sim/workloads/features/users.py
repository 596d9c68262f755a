"""Users and their tokens, which the listener's own `Authenticator` checks on any manager."""

from collections.abc import Iterator

from swarmpy.api.errors import HttpError
from swarmpy.features.users import pki
from swarmpy.features.users.api.authentication import Authenticator, NotServedError, check
from swarmpy.model import commands as c
from swarmpy.model.objects import Credential, User
from swarmpy.ports import ControlPlane
from swarmpy.sim.checkers.base import CheckFailure, Transition
from swarmpy.sim.runtime.clock import SimClock
from swarmpy.sim.workloads.databases import Operation
from swarmpy.sim.workloads.features.base import Feature
from swarmpy.sim.workloads.operator import Operator
from swarmpy.state.cluster_state import ClusterState

LEADER_SECONDS = 5.0


class Users(Feature):
    """An acknowledged token works until its revocation begins, and an acknowledged revocation is final."""

    PAUSE = (0.05, 0.6)

    def __init__(self, operator: Operator) -> None:
        super().__init__(operator)
        self._clock = SimClock(lambda: self.sim.loop.now)
        self._valid: dict[str, str] = {}
        """The digests of the tokens that must work, by user ID."""
        self._revoked: list[str] = []

    def operations(self, state: ClusterState) -> list[Operation]:
        """See `Feature.operations`."""
        if state.cluster is None or state.cluster.api is None:
            return [self._start_listener]
        return [self._create_user, self._revoke_token] if self._valid else [self._create_user]

    async def _start_listener(self, control: ControlPlane, _state: ClusterState) -> None:
        cert, key = pki.create_root(self._clock.now())
        await control.submit(c.UpdateApi(port=2376, cert=cert, key=key))

    async def _create_user(self, control: ControlPlane, _state: ClusterState) -> None:
        key = self.new_id()
        digest = self.new_id()
        user = User(id=key, name=key, role="viewer", credentials=(Credential(digest),))
        await control.submit(c.CreateUser(user=user))
        self._valid[key] = digest
        self.operator.spawn(self._log_in_everywhere(digest))

    async def _revoke_token(self, control: ControlPlane, _state: ClusterState) -> None:
        """Remove a user, or rotate its token without a grace period."""
        if not self._valid:
            return
        key = self.rng.choice(sorted(self._valid))
        new = self.new_id()
        now = self._clock.now()
        old = self._valid.pop(key)
        if self.rng.random() < 0.5:
            await control.submit(c.RemoveUser(id=key))
        else:
            rotation = c.Rotation(credentials=(Credential(new),), at=now, old_until=now)
            await control.submit(c.UpdateUser(id=key, rotation=rotation))
            self._valid[key] = new
        self._revoked.append(old)
        self.operator.spawn(self._log_in_everywhere(old))

    async def _log_in_everywhere(self, digest: str) -> None:
        """Ask all managers at once, including those that have not seen the change."""
        for machine in self.operator.managers():
            control = self.cluster.control(machine)
            assert control is not None
            self.sim.loop.spawn(machine.process, self._log_in(control, machine.name, digest))

    async def _log_in(self, control: ControlPlane, manager: str, digest: str) -> None:
        was_revoked = digest in self._revoked
        try:
            await Authenticator(control, self._clock, LEADER_SECONDS).login(digest, "192.0.2.1")
        except NotServedError:
            return
        except HttpError as error:
            if digest in self._valid.values():
                self.sim.report_violation("token-works", f"{manager} refused the token {digest}: {error}")
        else:
            if was_revoked:
                self.sim.report_violation("revocation-holds", f"{manager} accepted the token {digest}")

    def check_transition(self, transition: Transition) -> Iterator[CheckFailure]:
        """Check every token against each new state."""
        for digest in self._revoked:
            if not check(transition.new, digest, self._clock.now())[1]:
                yield "revocation-holds", f"the revoked token {digest} is valid"
        for digest in self._valid.values():
            if refusal := check(transition.new, digest, self._clock.now())[1]:
                yield "token-works", f"the acknowledged token {digest} is {refusal}"
