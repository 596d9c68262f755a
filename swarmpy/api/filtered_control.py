"""The control plane as the handlers of a viewer's or deployer's request get it."""

from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import Any, cast

from swarmpy.model.errors import PermissionDenied
from swarmpy.model.objects import Task, User
from swarmpy.model.streams.traffic import Traffic
from swarmpy.model.streams.usage import Usage
from swarmpy.plan.access.view import View
from swarmpy.ports import ControlPlane, ManagersView
from swarmpy.state.cluster_state import ClusterState

PASSED_ON = frozenset(
    {"applied_versions", "logs", "managers", "network_sync_status", "open_stream", "submit"}
)
"""The methods that act only on what their caller has found in the state, or that the leader checks."""


@lru_cache(maxsize=32)
def view_of(user: User) -> View:
    """Return the user's view, which all its requests share."""
    return View(user)


class _FilteredControl:
    """Returns the user's view in place of each cluster state, and refuses methods that have no rule."""

    def __init__(self, control: ControlPlane, user: User) -> None:
        self._control = control
        self._view = view_of(user)

    async def read_state(self) -> ClusterState:
        return self._view.of(await self._control.read_state())

    async def read_state_and_managers(self) -> tuple[ClusterState, ManagersView]:
        state, managers = await self._control.read_state_and_managers()
        return self._view.of(state), managers

    async def wait_changed(self, since: int, *, timeout: float = 30.0) -> ClusterState:
        return self._view.of(await self._control.wait_changed(since, timeout=timeout))

    def explain(self, state: ClusterState, reference: str, now: int = 0) -> Mapping[str, Any]:
        found = self._control.explain(state, reference, now)
        if found.get("kind") == "node":
            return found
        # The placement of a task depends on all others.
        return self._control.explain(self._view.for_explain(state), reference, now)

    async def usage(self, _state: ClusterState, tasks: Iterable[Task]) -> Usage:
        return await self._control.usage(await self._control.wait_changed(-1), tasks)

    async def traffic(self, state: ClusterState) -> Traffic:
        # All callers share the samples, which must therefore cover all services.
        found = await self._control.traffic(await self._control.wait_changed(-1))
        services = {name: one for name, one in found.services.items() if state.service_named(name)}
        return Traffic(services, found.missing, found.seconds)

    def __getattr__(self, name: str) -> Any:
        if name not in PASSED_ON:
            raise PermissionDenied(f"this request needs the role admin ({name})")
        return getattr(self._control, name)


def filtered(control: ControlPlane, user: User) -> ControlPlane:
    """Return the control plane for the user."""
    return cast(ControlPlane, _FilteredControl(control, user))
