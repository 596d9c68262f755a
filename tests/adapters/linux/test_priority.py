"""The daemon's claim on the processor counts beside other sessions, too."""

from __future__ import annotations

import subprocess
import sys

import pytest

pytestmark = pytest.mark.root

TAKE = """
import os
from swarmpy.adapters import priority
priority.take(-10)
print(os.getpriority(os.PRIO_PROCESS, 0))
"""
SHOW = """
from swarmpy.adapters.linux.priority import AUTOGROUP
if AUTOGROUP.exists():
    print(*AUTOGROUP.read_text().split()[-1:])
"""


@pytest.mark.parametrize("own", [True, False])
def test_a_session_of_its_own_gets_the_priority_and_no_other(own: bool) -> None:
    def said(code: str) -> list[str]:
        done = subprocess.run(
            [sys.executable, "-c", code], capture_output=True, text=True, check=True, start_new_session=own
        )
        return done.stdout.split()

    # Nothing in a kernel without sessions' priorities, and in what was started with the machine.
    before = said(SHOW)
    assert said(TAKE + SHOW) == ["-10", *(["-10"] if own and before else before)]
