"""Leader RPCs that attach standalone containers to cluster networks: `node.attach` and `node.detach`."""

from collections.abc import Awaitable, Callable

import msgspec

from swarmpy.model import decoding
from swarmpy.model.commands import AnyCommand, AttachContainer, DetachContainer, Result
from swarmpy.ports import Body, Peer, RemoteError
from swarmpy.state.cluster_state import ClusterState

Submit = Callable[[AnyCommand], Awaitable[Result]]


class AttachmentService:
    """Turns attach and detach requests into commands for the leader's writer."""

    def __init__(self, submit: Submit, state: Callable[[], ClusterState]) -> None:
        self._submit = submit
        self._state = state

    async def attach(self, peer: Peer, body: Body) -> Body:
        """Attach a container to networks given by ID or name. Raises RemoteError."""
        try:
            command = decoding.convert(dict(body["command"]), AttachContainer)
        except (KeyError, TypeError, ValueError, msgspec.ValidationError) as error:
            raise RemoteError("InvalidArgument", f"malformed request: {error}") from None
        # A node may only attach its own containers, so override the node in the request.
        await self._submit(msgspec.structs.replace(command, node=peer.node_id))
        standalone = self._state().standalone_containers.get(command.id)
        if standalone is None:
            raise RemoteError("Unavailable", "the network attachment was removed concurrently; try again")
        return {"guest": msgspec.to_builtins(standalone)}

    async def detach(self, peer: Peer, body: Body) -> Body:
        """Release network attachments, ignoring unknown ones. Raises RemoteError."""
        try:
            command = decoding.convert(dict(body["command"]), DetachContainer)
        except (KeyError, TypeError, ValueError, msgspec.ValidationError) as error:
            raise RemoteError("InvalidArgument", f"malformed request: {error}") from None
        await self._submit(msgspec.structs.replace(command, node=peer.node_id))
        return {}
