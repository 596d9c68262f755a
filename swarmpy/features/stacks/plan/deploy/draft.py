"""The draft of a deployment: the cluster state as it would be after the steps so far."""

from dataclasses import replace
from typing import Any

from swarmpy.features.stacks.plan.deploy.diff import differences
from swarmpy.features.stacks.plan.deploy.model import Difference, Stack, StackError, Step
from swarmpy.model import commands as c
from swarmpy.model import ids
from swarmpy.model.errors import AlreadyExists, ClusterError
from swarmpy.model.kinds import REGISTRY, SERVICE, Kind
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service
from swarmpy.plan.declaration import AdmitStep
from swarmpy.plan.orchestrator.modes.registry import mode_of
from swarmpy.plan.orchestrator.slots import is_dirty
from swarmpy.state.cluster_state import ClusterState


class Draft:
    """Admits commands on `state` and collects them as `steps`."""

    def __init__(self, now: int, state: ClusterState, stack: Stack, seed: str, admit: AdmitStep) -> None:
        self._admit = admit
        self.now = now
        self.state = state
        self.stack = stack
        self._seed = seed
        self.steps: list[Step] = []
        self.stage = 0
        """The stage of the next steps."""
        self.replaced: dict[str, Service] = {}
        """The services that were removed in order to be created again, by name."""
        self.due_steps: dict[str, str] = {}
        """By job name, why an awaited job runs even if it is unchanged; see jobs.py."""

    def admit(self, kind: str, name: str, action: str, command: c.AnyCommand) -> None:
        """Add the command as a step, unless it would change nothing. Raises StackError."""
        before = self.state
        try:
            changes, result = self._admit(self.now, before, command, self.stack.user)
        except ClusterError as error:
            raise StackError(kind, name, error) from None
        self.state = before.with_changes(changes, at=self.now)
        old = before.named(REGISTRY[kind], name)
        new = self.state.named(REGISTRY[kind], name)
        if isinstance(old, Service) and isinstance(new, Service):
            old = old.requested
            new = new.requested
        diff = tuple(differences(old.view, new.view)) if old and new else ()
        if kind != "service" and old and new and old.id != new.id:
            diff += (Difference("Revision", old.revision, new.revision),)
        keeps_run = isinstance(command, c.UpdateService) and command.keeps_run
        restarts = self.count_restarts(new) if kind == "service" and old and new and not keeps_run else 0
        if changes:
            self.add(Step(kind, name, action, result.id, command, diff, restarts, result.warnings))
        else:
            self.add(Step(kind, name, "keep", result.id))

    def add(self, step: Step) -> None:
        """Append a step to the current stage."""
        self.steps.append(replace(step, stage=self.stage))

    def amend(self, **additions: tuple[Any, ...]) -> None:
        """Extend fields of the last step."""
        last = self.steps[-1]
        self.steps[-1] = replace(last, **{key: getattr(last, key) + more for key, more in additions.items()})

    def find_owned(self, kind: Kind[Any], name: str) -> Any:
        """Return the stack's object with that name, if any. Raises StackError if it is not the stack's."""
        found = self.state.named(kind, name)
        if found is not None and found.view.labels.get(NAMESPACE_LABEL) != self.stack.name:
            message = "it exists but is not part of this stack: remove it, or use another name"
            if kind is not SERVICE:
                message += ", or declare it as external"
            raise StackError(kind.name, name, AlreadyExists(message))
        return found

    def count_restarts(self, service: Service) -> int:
        """Return the number of tasks that the service's spec replaces."""
        if not (mode := mode_of(service)).rolling:
            return mode.target_slots(self.state, service) if service.runs is None else 0
        tasks = (task for task in self.state.tasks_of(service.id) if task.desired <= TaskState.RUNNING)
        return sum(
            is_dirty(service, task, self.state.nodes.get(task.node_id))
            for task in tasks
            if not task.is_canary
        )

    def derive_id(self, kind: str, name: str) -> str:
        """Return the ID for a new object."""
        return ids.derive_id(self._seed, kind, name)
