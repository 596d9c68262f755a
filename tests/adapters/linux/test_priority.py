"""The daemon's niceness also applies relative to other sessions."""

from __future__ import annotations

import subprocess
import sys

import pytest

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
