"""The daemon's niceness, and its protection against a lack of memory."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from swarmpy.adapters.linux import priority

pytestmark = pytest.mark.root

SET_NICENESS = """
import os
from swarmpy.adapters.linux import priority
priority.set_niceness(-10)
print(os.getpriority(os.PRIO_PROCESS, 0))
"""
SHOW = """
from swarmpy.adapters.linux.priority import AUTOGROUP
if AUTOGROUP.exists():
    print(*AUTOGROUP.read_text().split()[-1:])
"""


@pytest.mark.parametrize("own", [True, False])
def test_autogroup_is_set_only_for_session_leader(own: bool) -> None:
    def said(code: str) -> list[str]:
        done = subprocess.run(
            [sys.executable, "-c", code], capture_output=True, text=True, check=True, start_new_session=own
        )
        return done.stdout.split()

    # Empty on a kernel without autogroups, and for processes in the initial session.
    before = said(SHOW)
    assert said(SET_NICENESS + SHOW) == ["-10", *(["-10"] if own and before else before)]


def test_only_our_own_running_program_gets_the_daemons_score() -> None:
    mark = f"600.{os.getpid()}"
    processes = [
        subprocess.Popen(["sleep", mark]),
        subprocess.Popen(["sleep", "600"]),
        subprocess.Popen(["sleep", mark], user=65534),
        subprocess.Popen(["unshare", "--mount", "sleep", mark]),
    ]
    try:
        for process in processes:
            priority.set_oom_score(process.pid, 700)
        code = f"from swarmpy.adapters.linux import priority; priority.protect_running('sleep', '{mark}')"
        subprocess.run(["choom", "-n", "800", "--", sys.executable, "-c", code], check=True)
        scores = [int(Path(f"/proc/{process.pid}/oom_score_adj").read_text()) for process in processes]
        assert scores == [800, 700, 700, 700]
    finally:
        for process in processes:
            process.kill()
            process.wait()


def test_loaded_code_is_locked_and_the_heap_is_not() -> None:
    code = "from swarmpy.adapters.linux import priority; priority.protect_self()"
    show = "print(open('/proc/self/smaps').read())"
    maps = subprocess.check_output([sys.executable, "-c", f"{code}; {show}"], text=True)
    locked = [text for text, flags in re.findall(r"(?s)(.*?)VmFlags:(.*?)\n", maps) if " lo " in flags]
    assert any("/libc" in text for text in locked)
    assert not any("[heap]" in text for text in locked)
