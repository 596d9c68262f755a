"""Checks that an injected fault took effect. Without them, a fault that did nothing would pass."""

import re
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from email.utils import parsedate_to_datetime
from pathlib import Path

import docker

from swarmpy.lab import nodes
from swarmpy.lab.layout import SWITCH
from swarmpy.lab.processes import run
from tests.faults.harness import Harness

TABLE = "table bridge evidence"
COUNTERS = f"""{TABLE}
delete {TABLE}
{TABLE} {{
chain came {{ type filter hook forward priority -1; counter; }}
chain went {{ type filter hook forward priority 1; counter; }}
}}
"""
"""Counts frames before and after the lab switch's drop rules (swarmpy/lab/network.py)."""
TAMPERED = re.compile(r"\((?:DELAYED|INJECTED)\)")
"""strace's marker for a delayed or failed call."""


@contextmanager
def frames_lost(field: Harness) -> Iterator[None]:
    """Assert that the switch drops frames during the block."""
    _nft(field, COUNTERS)
    yield
    came, went = (int(item) for item in re.findall(r"packets (\d+)", _nft(field, f"list {TABLE}")))
    assert came > went, f"all of {came} frames arrived"
    field.count("frames lost", came - went)


def _nft(field: Harness, text: str) -> str:
    switch = nodes.require_running(field.lab, field.lab.node(SWITCH))
    return run(["nsenter", "-t", str(switch.pid), "-n", "nft", "-f", "-"], text=text)


def clock_offset(field: Harness, name: str) -> float:
    """Return the seconds by which a daemon's clock is ahead of this host's, from its Date header."""
    with closing(docker.APIClient(base_url=f"unix://{field.socket(name)}", timeout=20)) as client:
        date = client.get(f"{client.base_url}/_ping").headers["Date"]
    return parsedate_to_datetime(date).timestamp() - time.time()


def assert_syncs_hit(field: Harness, notes: Path) -> None:
    """Assert that the strace output in `notes` shows a delayed or failed sync."""
    hit = len(TAMPERED.findall(notes.read_text()))
    assert hit, "no sync was delayed, and none failed"
    field.count("syncs delayed or failed", hit)
