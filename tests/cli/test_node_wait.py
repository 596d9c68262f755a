"""How `node update --wait` ends, given the daemon's successive progress reports."""

from __future__ import annotations

import pytest

from swarmpy.cli.client import ApiError
from swarmpy.cli.commands.node.progress import wait_for_node
from swarmpy.cli.parser.definitions import CommandError

MOVING = {"name": "web.1", "left": False, "replacement": "", "detail": "waiting for its turn"}
REPORT = {"name": "w1", "state": "ready", "availability": "drain", "role_pending": False, "tasks": [MOVING]}


class Replies:
    def __init__(self, *replies):
        self.remaining = list(replies)

    def get(self, _path):
        if isinstance(reply := self.remaining.pop(0), Exception):
            raise reply
        return reply


def test_wait_outlasts_an_election_and_warns_about_what_is_not_running(capsys):
    stuck = MOVING | {"left": True, "detail": "has nowhere to go\x1b[2J"}
    wait_for_node(Replies(REPORT, ApiError(503, "no leader"), REPORT | {"tasks": [stuck]}), "id", "drain")
    out, err = capsys.readouterr()
    assert "web.1: waiting for its turn" in out
    assert "Warning: task web.1 has nowhere to go" in err
    assert "\x1b" not in out + err


@pytest.mark.parametrize(
    ("change", "message"), [({"state": "down"}, "is down"), ({"availability": "active"}, "was set to active")]
)
def test_wait_fails_if_the_node_cannot_be_emptied(change, message):
    with pytest.raises(CommandError, match=message):
        wait_for_node(Replies(REPORT, REPORT | change), "id", "drain")
