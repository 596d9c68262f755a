"""Wrapper that runs a Python module under a signal-controlled profiler.

    python -m tests.bench.profiled FOLDER python -m MODULE ARGUMENTS...

SIGUSR1 starts profiling the main thread. SIGUSR2 stops it and writes the profile to FOLDER.
"""

import cProfile
import runpy
import signal
import socket
import sys
from pathlib import Path
from types import FrameType

PROFILE = "{}.prof"
DUMPED = "{}.done"
"""File name templates. They take the hostname, the only name known both inside and outside a lab node."""


def main() -> None:
    """Install the signal handlers and run the module."""
    directory, host = Path(sys.argv[1]), socket.gethostname()
    profile = cProfile.Profile()

    def begin(_number: int, _frame: FrameType | None) -> None:
        profile.clear()
        profile.enable()

    def end(_number: int, _frame: FrameType | None) -> None:
        profile.disable()
        profile.dump_stats(directory / PROFILE.format(host))
        (directory / DUMPED.format(host)).touch()

    signal.signal(signal.SIGUSR1, begin)
    signal.signal(signal.SIGUSR2, end)
    module, arguments = sys.argv[4], sys.argv[5:]
    sys.argv = [module, *arguments]
    runpy.run_module(module, run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
