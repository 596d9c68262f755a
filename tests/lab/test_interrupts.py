"""Signal handling: the first signal interrupts, and later ones do not abort the cleanup."""

import signal
import subprocess
import sys
from collections.abc import Iterator

import pytest

WORKER = """
import select, signal, sys, time
from swarmpy.lab import interrupts

signal.signal(signal.SIGHUP, signal.SIG_DFL)  # the tests may be running under nohup
interrupts.install_handlers()
# Poll: Python runs no handler for a signal that arrives just before a blocking call until that call returns.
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
def test_cleanup_is_not_interrupted(worker: subprocess.Popen[str], first: signal.Signals) -> None:
    assert worker.stdin is not None
    assert worker.stdout is not None
    assert worker.stderr is not None
    assert worker.stdout.readline() == "begun\n"
    worker.send_signal(first)
    assert worker.stdout.readline() == "removing\n"
    assert worker.stderr.readline().startswith("interrupted: ")
    worker.send_signal(signal.SIGINT)
    assert worker.stderr.readline() == "cleanup is still in progress\n"
    assert worker.communicate("\n")[0] == "removed\n"
    assert worker.returncode == 0


@pytest.mark.timeout(30)
def test_sighup_interrupts(worker: subprocess.Popen[str]) -> None:
    """Output is discarded, since writes to the closed terminal would fail."""
    assert worker.stdout is not None
    assert worker.stdout.readline() == "begun\n"
    worker.send_signal(signal.SIGHUP)
    assert worker.communicate("\n") == ("", "")
    assert worker.returncode == 0
