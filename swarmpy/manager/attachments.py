"""Nodes ask for places of containers that are no tasks: `node.attach` and `node.detach`, on the leader.

What belongs here: turning a node's request into a command. What does not: which networks it means, whether
it is granted (plan/admission/standalone.py).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import msgspec

from swarmpy.model.commands import AnyCommand, AttachContainer, DetachContainer, Result
from swarmpy.ports import Body, Peer, RefusedError
from swarmpy.state.snapshot import Snapshot

Submit = Callable[[AnyCommand], Awaitable[Result]]


class GuestService:
    """`submit` has the leader's writer carry out a command, `world` is the leader's."""

    def __init__(self, submit: Submit, world: Callable[[], Snapshot]) -> None:
        self._submit, self._world = submit, world

    async def attach(self, peer: Peer, body: Body) -> Body:
        """Places in networks, which may be named by id or name. Raises RefusedError."""
        try:
            asked = msgspec.convert(dict(body["command"]), AttachContainer)
        except (KeyError, TypeError, ValueError, msgspec.ValidationError) as error:
            raise RefusedError("InvalidArgument", f"the request is malformed: {error}") from None
        # For itself, whatever it says.
        await self._submit(msgspec.structs.replace(asked, node=peer.node_id))
        guest = self._world().guests.get(asked.id)
        if guest is None:
            raise RefusedError("Unavailable", "the attachment was removed meanwhile; try again")
        return {"guest": msgspec.to_builtins(guest)}

    async def detach(self, peer: Peer, body: Body) -> Body:
        """Give places up; unknown ones are fine. Raises RefusedError."""
        try:
            asked = msgspec.convert(dict(body["command"]), DetachContainer)
        except (KeyError, TypeError, ValueError, msgspec.ValidationError) as error:
            raise RefusedError("InvalidArgument", f"the request is malformed: {error}") from None
        await self._submit(msgspec.structs.replace(asked, node=peer.node_id))
        return {}
