"""Warnings about the log history that would be lost with a node."""

import sys
import time

from swarmpy.cli.format.human import escape_control
from swarmpy.cli.format.output import warn
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.client.api import Client

PATH = "/swarmpy/v1/history/at-risk"
TIMEOUT = 10.0
PAUSE_SECONDS = 10


def warn_of_log_loss(
    host: str, node: str = "", *, is_drain: bool = False, is_final: bool = False, is_unforced: bool = False
) -> None:
    """Print the warnings for a node, by default the daemon's own. A failure must not keep it from leaving.

    If the step `is_final`, a person gets time to interrupt it. A question would hang scripts with a terminal.
    """
    try:
        reply = Client(host, timeout=TIMEOUT).get(
            PATH, node=node, drain=str(int(is_drain)), unforced=str(int(is_unforced))
        )
    except CommandError:
        return
    for warning in reply["warnings"]:
        warn(escape_control(f"Warning: {warning}"))
    if is_final and reply["lines"] and sys.stderr.isatty():
        warn(f"Going on in {PAUSE_SECONDS} s. Press Ctrl-C to change nothing.")
        time.sleep(PAUSE_SECONDS)
