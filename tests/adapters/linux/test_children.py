"""What child processes inherit from the daemon, and that none is started without deciding that."""

import asyncio
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from swarmpy.adapters.linux import children
from tests import process_starts

DAEMON = """
import os, sys, uvloop
from swarmpy.adapters.linux import children, priority
priority.set_niceness(-10)
priority.set_oom_score(os.getpid(), 300)  # a test machine may refuse a negative one
async def main():
    child = await children.start(getattr(children, sys.argv[1]), "sh", "-c", "cat /proc/self/oom_score_adj; nice")
    await child.wait()
uvloop.run(main())
"""


@pytest.mark.parametrize(
    "source",
    ["asyncio.create_subprocess_exec(a)", "to_thread(subprocess.run, a)", "from os import posix_spawn"],
)
def test_the_conventions_notice_other_ways_to_start_a_process(source):
    assert process_starts.starts_processes(source)


@pytest.mark.root
@pytest.mark.parametrize(
    ("name", "score", "niceness"),
    [
        ("ESSENTIAL", 300, -10),
        ("BRIEF", 0, 0),
        ("URGENT", 1000, -10),
        ("BULK", 1000, 0),
        ("BACKGROUND", 1000, 10),
    ],
)
def test_child_has_its_priority_from_the_start(name, score, niceness):
    output = subprocess.check_output([sys.executable, "-c", DAEMON, name])
    assert list(map(int, output.split())) == [score, niceness]


@pytest.mark.parametrize("priority", [children.BACKGROUND, children.Priority(oom_score=-5000, weight=-1)])
async def test_child_runs_unchanged_whatever_the_system_refuses(priority, monkeypatch):
    monkeypatch.setenv("INVOCATION_ID", "1")
    pipe = subprocess.PIPE
    command = ("/bin/echo", "$HOME ${X} $$", "a  b")
    child = await children.start(priority, *command, stdout=pipe, stderr=pipe, env={"PATH": "/nonexistent"})
    assert await child.communicate() == (b"$HOME ${X} $$ a  b\n", b"")


@pytest.mark.parametrize("turns", range(12))
async def test_a_cancelled_start_leaves_no_child(turns):
    listing = Path("/proc/thread-self/children")
    before = set(listing.read_text().split())
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    starting = asyncio.create_task(children.start(children.ESSENTIAL, "sleep", "600", **pipes))
    for _ in range(turns):
        await asyncio.sleep(0)
    starting.cancel()
    with suppress(asyncio.CancelledError):
        child = await starting
        child.kill()
        await child.wait()
    assert set(listing.read_text().split()) <= before
