"""`/swarmpy/v1/receivers`: where notifications go. No reply or error contains a URL."""

import msgspec
from aiohttp import web

from swarmpy.api import render
from swarmpy.api import request as body
from swarmpy.api.context import ApiContext
from swarmpy.api.errors import HttpError
from swarmpy.api.lookup import find
from swarmpy.api.router import Route
from swarmpy.features.notifications.port import Messenger, NotificationError
from swarmpy.model.commands import AddReceiver, RemoveReceiver
from swarmpy.model.kinds import RECEIVER
from swarmpy.model.objects import Receiver
lazy from swarmpy.features.notifications.plan.messages import trial

MAX_URL_LENGTH = 4096


class _NewReceiver(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    url: str
    name: str = ""


class NotificationsApi:
    """Handlers for the receivers of notifications."""

    def __init__(self, context: ApiContext, messenger: Messenger) -> None:
        self._messenger = messenger
        self._context = context

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [
            Route("GET", "/swarmpy/v1/receivers", self.list_all),
            Route("POST", "/swarmpy/v1/receivers", self.add),
            Route("DELETE", "/swarmpy/v1/receivers/{id}", self.remove),
            Route("POST", "/swarmpy/v1/receivers/{id}/test", self.test),
        ]

    async def list_all(self, _request: web.Request) -> web.Response:
        """Return the receivers, sorted by name."""
        receivers = sorted((await self._context.control().read_state()).receivers, key=lambda item: item.name)
        return render.json_response({"receivers": [_render(item) for item in receivers]})

    async def add(self, request: web.Request) -> web.Response:
        """Check a URL, without contacting its receiver, and store it."""
        control = self._context.control()
        new = body.convert(_NewReceiver, await body.read_required_object(request))
        if not 0 < len(new.url) <= MAX_URL_LENGTH or not new.url.isprintable() or " " in new.url:
            raise HttpError(400, f"give one URL of up to {MAX_URL_LENGTH} characters; write a space as %20")
        try:
            service = await self._messenger.check(new.url)
        except NotificationError as error:
            raise HttpError(400, f"cannot add the receiver: {error}") from None
        receiver = Receiver(id=self._context.new_id(), name=new.name, url=new.url, service=service)
        command = AddReceiver(request_id=self._context.request_id(request), receiver=receiver)
        result = await self._context.submit(command)
        return render.json_response(_render(find(RECEIVER, await control.read_state(), result.id)), 201)

    async def remove(self, request: web.Request) -> web.Response:
        """Remove a receiver and the messages that wait for it."""
        receiver = find(RECEIVER, await self._context.control().read_state(), request.match_info["id"])
        await self._context.submit(
            RemoveReceiver(request_id=self._context.request_id(request), id=receiver.id)
        )
        return web.Response(status=204)

    async def test(self, request: web.Request) -> web.Response:
        """Send a message from this manager, and wait for the receiver's answer."""
        state = await self._context.control().read_state()
        receiver = find(RECEIVER, state, request.match_info["id"])
        node = state.nodes.get(self._context.local.view().node_id)
        message = trial(self._context.clock.now(), state, receiver.name, node.hostname if node else "unknown")
        try:
            await self._messenger.send(receiver.url, message)
        except NotificationError as error:
            raise HttpError(502, f"cannot notify {receiver.name}: {error}") from None
        return web.Response(status=204)


def _render(receiver: Receiver) -> render.Json:
    return {
        "id": receiver.id,
        "name": receiver.name,
        "service": receiver.service,
        "created_at": render.timestamp(receiver.created_at),
        "sent": receiver.sent,
        "sent_at": render.timestamp(receiver.sent_at) if receiver.sent_at else None,
        "queued": len(receiver.queue),
        "dropped": receiver.dropped,
        "failures": receiver.failures,
        "error": receiver.error,
    }
