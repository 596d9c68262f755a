"""The node's end of a one-off command: attaches its client, and lets its container start at most once.

A start uses up a permit, which only an attachment to a task that is not yet meant to run can give. Permits
are kept in memory, so a node that restarts and cannot tell whether the command ran fails the task.
"""

from collections.abc import Iterable, Mapping
from typing import Any

from swarmpy.agent.local_state import LocalState
from swarmpy.agent.parts import AgentPart
from swarmpy.agent.task_access import keep_alive
from swarmpy.features.oneoff.port import Consoles
from swarmpy.model.calls import DONE, Done
from swarmpy.model.errors import FailedPrecondition, NotFound
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.streams.oneoff import ATTACH, CONTROL, AttachParams, ControlParams
from swarmpy.model.streams.task_access import Reply
from swarmpy.plan.agent.tasks.model import Create, LocalTask, Start
from swarmpy.ports import Channel, EngineError
from swarmpy.streams import tunnel
from swarmpy.streams.calls import Handler, answer, handle


class Attachments(AgentPart):
    """Serves the calls of model/streams/oneoff.py."""

    def __init__(self, state: LocalState, consoles: Consoles) -> None:
        self._state = state
        self._consoles = consoles
        self._permits: set[str] = set()
        """The IDs of the containers that have a client, and were never asked to start."""

    def handlers(self) -> Iterable[Handler]:
        """Return the handlers of its calls."""
        return handle(ATTACH, self._attach), answer(CONTROL, self._control)

    async def amend_container(self, action: Create, config: Mapping[str, Any], /) -> Mapping[str, Any]:
        """Have the end of the client's input close the command's."""
        if not self._is_one_off(action.key):
            return config
        return {**config, "StdinOnce": config["OpenStdin"]}

    def check_start(self, action: Start, /) -> None:
        """Use up the permit of a one-off container. Raises EngineError if it has none."""
        if self._is_one_off(action.key) and action.container_id not in self._permits:
            raise EngineError("its start was interrupted, and a one-off command is never tried again")
        self._permits.discard(action.container_id)

    def _is_one_off(self, task_id: str) -> bool:
        local = self._state.tasks.get(task_id)
        return local is not None and local.assigned.service_id == task_id

    def _find(self, task_id: str) -> LocalTask:
        if not self._is_one_off(task_id) or not self._state.tasks[task_id].status.container_id:
            raise NotFound(f"this node has no container of a one-off task {task_id}")
        return self._state.tasks[task_id]

    async def _attach(self, channel: Channel, params: AttachParams) -> None:
        try:
            await tunnel.race(keep_alive(channel), self._serve(channel, params.task))
        except EngineError as error:
            raise FailedPrecondition(str(error)) from None

    async def _serve(self, channel: Channel, task_id: str) -> None:
        container_id = self._unattached(task_id)
        async with self._consoles.attach(container_id) as relay:
            self._unattached(task_id)  # another client may have been faster
            self._permits.add(container_id)
            try:
                await channel.send(ATTACH.encode_reply(Reply()))
                await relay(channel)
            finally:
                self._permits.discard(container_id)
        while True:  # the manager closes first: closing here would discard output that is not sent yet
            await channel.recv()

    def _unattached(self, task_id: str) -> str:
        local = self._find(task_id)
        if local.assigned.desired != TaskState.READY or local.status.container_id in self._permits:
            raise FailedPrecondition("a one-off command takes one client, before it starts")
        return local.status.container_id

    async def _control(self, params: ControlParams) -> Done:
        container_id = self._find(params.task).status.container_id
        try:
            if params.signal:
                await self._consoles.signal(container_id, params.signal)
            else:
                await self._consoles.resize(container_id, params.rows, params.columns)
        except EngineError as error:
            raise FailedPrecondition(str(error)) from None
        return DONE
