"""Runs a module of this package as a process of its own."""

import asyncio
import sys
from contextlib import suppress
from pathlib import Path
from types import ModuleType

import swarmpy
from swarmpy.adapters.linux import children
from swarmpy.features.snapshots.port.restic import ResticError


def script(module: ModuleType) -> tuple[str, ...]:
    """Return the command that calls the `main` of a module that needs only the standard library."""
    code = (
        f"import sys; sys.path.append(sys.argv[1]); from {module.__name__} import main; main(*sys.argv[2:])"
    )
    return sys.executable, "-I", "-S", "-X", "utf8", "-c", code, str(Path(swarmpy.__file__).parents[1])


async def run_script(module: ModuleType, failure: str, *arguments: str, stdin: bytes = b"") -> bytes:
    """Run a script at low priority and return its output. Raises ResticError, beginning with `failure`."""
    pipe = asyncio.subprocess.PIPE
    command = (*children.ends_with_daemon("INT"), *script(module), *arguments)
    try:
        process = await children.start(children.BACKGROUND, *command, stdin=pipe, stdout=pipe, stderr=pipe)
    except OSError as error:
        raise ResticError(f"{failure}: {error}") from error
    try:
        output, errors = await process.communicate(stdin)
    finally:
        if process.returncode is None:
            with suppress(ProcessLookupError):
                process.kill()
            await process.communicate()
    if process.returncode:
        reason = errors.decode(errors="replace").strip().rpartition("\n")[2]
        raise ResticError(f"{failure}: {reason or 'it was interrupted'}")
    return output
