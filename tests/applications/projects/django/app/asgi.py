import asyncio
import os

from django.conf import settings
from django.core.asgi import get_asgi_application

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "app.settings")
pages = get_asgi_application()


async def echo(receive, send):
    while (event := await receive())["type"] != "websocket.disconnect":
        if event["type"] == "websocket.connect":
            await send({"type": "websocket.accept"})
        else:
            await send({"type": "websocket.send", "text": settings.RELEASE})


async def wait(path, send):
    """Answer /poll/SECONDS after that time, and /stream/SECONDS throughout it. Neither occupies a worker."""
    _, kind, seconds = path.split("/")
    if kind == "poll":
        await asyncio.sleep(int(seconds))
    await send(
        {"type": "http.response.start", "status": 200, "headers": [(b"content-type", b"text/event-stream")]}
    )
    if kind == "stream":
        for _ in range(int(seconds)):
            await send({"type": "http.response.body", "body": b"data: tick\n\n", "more_body": True})
            await asyncio.sleep(1)
    await send({"type": "http.response.body"})


async def application(scope, receive, send):
    if scope["type"] == "websocket":
        await echo(receive, send)
    elif scope.get("path", "").startswith(("/poll/", "/stream/")):
        await wait(scope["path"], send)
    else:
        await pages(scope, receive, send)
