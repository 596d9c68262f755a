"""HAProxy's master closes its connections when it reloads, at any point of a query."""

import asyncio
import socket
import time

import pytest
import uvloop

from swarmpy.features.routes.adapter.proxy import runtime
from swarmpy.features.routes.port.proxy import ProxyError


@pytest.mark.parametrize("iterations", range(1, 8))
def test_connection_closed_while_the_daemon_stalls_raises_only_proxy_error(tmp_path, monkeypatch, iterations):
    monkeypatch.setattr(runtime, "MAX_EOF_DELAY", 0.02)

    def close_and_stall(master):
        master.accept()[0].close()
        time.sleep(2 * runtime.MAX_EOF_DELAY)

    async def ask(master):
        asking = asyncio.create_task(runtime.ask(tmp_path / "s", "show proc"))
        for _ in range(iterations):
            await asyncio.sleep(0)
        close_and_stall(master)
        return await asyncio.gather(asking, return_exceptions=True)

    with socket.create_server(str(tmp_path / "s"), family=socket.AF_UNIX) as master:
        master.settimeout(5)
        [outcome] = uvloop.run(ask(master))
    assert isinstance(outcome, ProxyError) or outcome == []
