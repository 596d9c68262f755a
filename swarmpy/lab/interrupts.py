"""Being interrupted in the middle of a lab: once is heard, and what was begun is removed in peace.

What belongs here: signals. What does not: the removing (lab.py).
"""

from __future__ import annotations

import os
import signal
from contextlib import suppress
from types import FrameType

_TERMINATION_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def install_handlers() -> None:
    """From now on Ctrl-C, SIGTERM and a terminal that closes raise one KeyboardInterrupt in the main thread.
    More of them would cut short the removal that follows, so they are answered with a sentence only.
    What a shell began in its background is deaf to Ctrl-C before. What nohup began outlives its terminal."""
    for signum in _TERMINATION_SIGNALS:
        if signum != signal.SIGHUP or signal.getsignal(signum) is not signal.SIG_IGN:
            signal.signal(signum, _on_first_signal)


def _on_first_signal(signum: int, _frame: FrameType | None) -> None:
    for other in _TERMINATION_SIGNALS:
        if signal.getsignal(other) is _on_first_signal:
            signal.signal(other, _on_repeated_signal)
    if signum == signal.SIGHUP:  # nobody reads any more, and each line would be an error
        devnull = os.open(os.devnull, os.O_RDWR)
        for fd in (0, 1, 2):
            os.dup2(devnull, fd)
        os.close(devnull)
    _write_stderr(
        "interrupted: what is under way comes to its end, then everything that was begun is removed\n"
    )
    raise KeyboardInterrupt


def _on_repeated_signal(_signum: int, _frame: FrameType | None) -> None:
    _write_stderr("still removing what was begun\n")


def _write_stderr(line: str) -> None:
    with suppress(OSError):  # the terminal may be gone
        os.write(2, line.encode())  # not by print, which may be in the middle of a line
