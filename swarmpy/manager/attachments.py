"""Nodes ask for places of containers that are no tasks: `node.attach` and `node.detach`, on the leader.

What belongs here: turning a node's request into a command. What does not: which networks it means, whether
it is granted (plan/admission/standalone.py).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import msgspec

from swarmpy.model.commands import AnyCommand, AttachContainer, DetachContainer, Result
from swarmpy.ports import Body, Peer, RemoteError
from swarmpy.state.snapshot import ClusterState

Submit = Callable[[AnyCommand], Awaitable[Result]]


class AttachmentService:
    """`submit` has the leader's writer carry out a command, `world` is the leader's."""

    def __init__(self, submit: Submit, state: Callable[[], ClusterState]) -> None:
        self._submit, self._state = submit, state

    async def attach(self, peer: Peer, body: Body) -> Body:
        """Places in networks, which may be named by id or name. Raises RefusedError."""
        try:
            command = msgspec.convert(dict(body["command"]), AttachContainer)
        except (KeyError, TypeError, ValueError, msgspec.ValidationError) as error:
            raise RemoteError("InvalidArgument", f"the request is malformed: {error}") from None
        # For itself, whatever it says.
        await self._submit(msgspec.structs.replace(command, node=peer.node_id))
        standalone = self._state().standalone_containers.get(command.id)
        if standalone is None:
            raise RemoteError("Unavailable", "the attachment was removed meanwhile; try again")
        return {"guest": msgspec.to_builtins(standalone)}

    async def detach(self, peer: Peer, body: Body) -> Body:
        """Give places up; unknown ones are fine. Raises RefusedError."""
        try:
            command = msgspec.convert(dict(body["command"]), DetachContainer)
        except (KeyError, TypeError, ValueError, msgspec.ValidationError) as error:
            raise RemoteError("InvalidArgument", f"the request is malformed: {error}") from None
        await self._submit(msgspec.structs.replace(command, node=peer.node_id))
        return {}
