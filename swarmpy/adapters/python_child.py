"""Runs one of swarmpy's modules in a short-lived process, so that the daemon need not import it."""

import asyncio
import sys
from contextlib import suppress

from swarmpy.adapters.linux import children


async def run_module(module: str, *args: str, stdin: bytes = b"", timeout: float) -> bytes:
    """Return the standard output of `python -m module`. Raises OSError or TimeoutError.

    Its error output is discarded, since a traceback may quote its input.
    """
    process = await children.start(
        children.BRIEF,
        *(sys.executable, "-P", "-m", module, *args),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.DEVNULL,
    )
    try:
        assert process.stdin is not None
        if not process.stdin.is_closing():  # uvloop raises RuntimeError if the child has exited
            process.stdin.write(stdin)
            process.stdin.close()
        async with asyncio.timeout(timeout):
            return (await process.communicate())[0]
    finally:
        if process.returncode is None:
            with suppress(ProcessLookupError):
                process.kill()
            await process.wait()
