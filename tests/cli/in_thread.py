"""Runs a swarmpy command in a thread, so that the test's event loop can serve its requests."""

import asyncio
import io
from contextlib import redirect_stderr, redirect_stdout

from swarmpy.cli.main import main
from tests.cli.conftest import CommandResult


async def run_in_thread(*words: str) -> CommandResult:
    """Run one command at a time: it takes over `sys.stdout` and `sys.stderr`. A process would spend most of
    its time on imports, and is needed only for signals, stdin or an environment of its own.
    """
    out, err = (io.TextIOWrapper(io.BytesIO(), encoding="utf-8", write_through=True) for _ in range(2))
    with redirect_stdout(out), redirect_stderr(err):
        code = await asyncio.to_thread(main, list(words))
    return CommandResult(code, out.buffer.getvalue().decode(), err.buffer.getvalue().decode())
