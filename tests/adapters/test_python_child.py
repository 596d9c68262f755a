"""Modules that run in a child process."""

import asyncio

from swarmpy.adapters.python_child import run_module


async def test_input_larger_than_a_pipe_reaches_the_module():
    text = b'"%s"' % (b"x" * 1_000_000)
    assert await run_module("json.tool", stdin=text, timeout=60) == text + b"\n"


async def test_module_may_exit_before_a_busy_daemon_writes_its_input(monkeypatch):
    start = asyncio.create_subprocess_exec

    async def start_and_stall(*args, **options):
        process = await start(*args, **options)
        await process.wait()
        await asyncio.sleep(0.05)
        return process

    monkeypatch.setattr(asyncio, "create_subprocess_exec", start_and_stall)
    assert b"2026" in await run_module("calendar", "2026", "1", stdin=b"unread", timeout=60)
