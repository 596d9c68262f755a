"""What a lab is told while it is being made: one interruption, and then to be left alone."""

from __future__ import annotations

import signal
import subprocess
import sys
from collections.abc import Iterator

import pytest

WORKER = """
import select, signal, sys, time
from swarmpy.lab import interrupts

signal.signal(signal.SIGHUP, signal.SIG_DFL)  # nohup may have begun the tests
interrupts.once()
# It polls: Python runs no handler for a signal that arrives just before a blocking call until that call returns.
try:
    print("begun", flush=True)
    while True:
        time.sleep(0.01)
except KeyboardInterrupt:
    print("removing", flush=True)
    while not select.select([sys.stdin], [], [], 0.01)[0]:
        pass
    print("removed", flush=True)
"""


@pytest.fixture
def worker() -> Iterator[subprocess.Popen[str]]:
    pipe = subprocess.PIPE
    with subprocess.Popen(
        [sys.executable, "-c", WORKER], stdin=pipe, stdout=pipe, stderr=pipe, text=True
    ) as made:
        yield made
        made.kill()


@pytest.mark.timeout(30)
@pytest.mark.parametrize("first", [signal.SIGINT, signal.SIGTERM])
def test_removing_is_not_interrupted(worker: subprocess.Popen[str], first: signal.Signals) -> None:
    assert worker.stdin is not None
    assert worker.stdout is not None
    assert worker.stderr is not None
    assert worker.stdout.readline() == "begun\n"
    worker.send_signal(first)
    assert worker.stdout.readline() == "removing\n"
    assert worker.stderr.readline().startswith("interrupted: ")
    worker.send_signal(signal.SIGINT)
    assert worker.stderr.readline() == "still removing what was begun\n"
    assert worker.communicate("\n")[0] == "removed\n"
    assert worker.returncode == 0


@pytest.mark.timeout(30)
def test_a_terminal_that_closes_is_an_interruption(worker: subprocess.Popen[str]) -> None:
    """Nothing is said any more: each line would be an error."""
    assert worker.stdout is not None
    assert worker.stdout.readline() == "begun\n"
    worker.send_signal(signal.SIGHUP)
    assert worker.communicate("\n") == ("", "")
    assert worker.returncode == 0
