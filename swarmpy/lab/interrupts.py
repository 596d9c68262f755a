"""Signal handling for labs: the first signal interrupts, and later ones cannot abort the cleanup."""

import os
import signal
from contextlib import suppress
from types import FrameType

_TERMINATION_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def install_handlers() -> None:
    """Make the first SIGINT, SIGTERM or SIGHUP raise KeyboardInterrupt in the main thread.

    Later signals only print a message, so that cleanup can finish. SIGINT is handled even if it was ignored,
    as in a shell's background job. An ignored SIGHUP (nohup) stays ignored.
    """
    for signum in _TERMINATION_SIGNALS:
        if signum != signal.SIGHUP or signal.getsignal(signum) is not signal.SIG_IGN:
            signal.signal(signum, _on_first_signal)


def _on_first_signal(signum: int, _frame: FrameType | None) -> None:
    for other in _TERMINATION_SIGNALS:
        if signal.getsignal(other) is _on_first_signal:
            signal.signal(other, _on_repeated_signal)
    if signum == signal.SIGHUP:  # the terminal is gone, so writes to it would fail
        devnull = os.open(os.devnull, os.O_RDWR)
        for fd in (0, 1, 2):
            os.dup2(devnull, fd)
        os.close(devnull)
    _write_stderr("interrupted: finishing the current step, then removing the lab\n")
    raise KeyboardInterrupt


def _on_repeated_signal(_signum: int, _frame: FrameType | None) -> None:
    _write_stderr("cleanup is still in progress\n")


def _write_stderr(line: str) -> None:
    with suppress(OSError):  # the terminal may be gone
        os.write(2, line.encode())  # not print(), which the signal may have interrupted
