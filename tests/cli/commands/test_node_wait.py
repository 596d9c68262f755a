"""How `node update --wait` ends, given the daemon's successive progress reports."""

import json
import threading
from contextlib import nullcontext
from itertools import count
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from swarmpy.cli.commands.node.held_requests import HeldRequests
from swarmpy.cli.commands.node.progress import wait_for_node
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.client.api import ApiError

MOVING = {"name": "web.1", "left": False, "replacement": "", "detail": "waiting for its turn"}
REPORT = {"name": "w1", "state": "ready", "availability": "drain", "role_pending": False, "tasks": [MOVING]}


class Replies:
    def __init__(self, *replies):
        self.remaining = list(replies)

    def call(self, _method, _path, _body):
        return {}

    def get(self, _path, **_query):
        if isinstance(reply := self.remaining.pop(0), Exception):
            raise reply
        return reply


def wait_for_drain(replies, step):
    """Wait with a clock that advances by `step` seconds at each reading."""
    clock = SimpleNamespace(monotonic=count(step=step).__next__, sleep=lambda _: None)
    with patch("swarmpy.cli.commands.node.progress.time", clock):
        wait_for_node(replies, "id", "drain")


def test_wait_outlasts_an_election_and_warns_about_what_is_not_running(capsys):
    stuck = MOVING | {"left": True, "detail": "has nowhere to go\x1b[2J"}
    replies = Replies(REPORT, ApiError(503, "no leader"), REPORT | {"tasks": [stuck]})
    wait_for_drain(replies, step=5)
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


def replaced(state, **fields):
    task = MOVING | {"left": True, "replacement": state, "detail": f"stopped; its replacement is {state}"}
    return REPORT | {"tasks": [task | fields]}


def test_wait_lasts_until_the_replacements_run(capsys):
    done = REPORT | {"tasks": [], "state": "down"}
    replies = Replies(replaced("pending"), replaced("ready"), replaced("starting"), done)
    wait_for_drain(replies, step=1)
    out, err = capsys.readouterr()
    assert (replies.remaining, err, out.splitlines()[-1]) == ([], "", "web.1: done")


def test_wait_gives_up_on_a_stuck_replacement_and_says_why():
    stuck = replaced("starting", waits=["not healthy yet"])
    with pytest.raises(CommandError, match="is starting, and is not running after 60 s: not healthy yet"):
        wait_for_drain(Replies(stuck, stuck, stuck), step=25)


def test_slot_is_not_done_because_its_old_task_has_left_the_history(capsys):
    first = replaced("rejected", service="web")
    other = first["tasks"][0] | {"name": "web.2"}
    reaped = REPORT | {"tasks": [], "unserved": [*first["tasks"], other]}
    with pytest.raises(CommandError, match=r"^task web\.1 stopped; its replacement is rejected[^\n]*$"):
        wait_for_drain(Replies(first, reaped, reaped), step=25)
    assert "done" not in capsys.readouterr().out


def test_wait_fails_if_a_task_stays():
    stays = MOVING | {"service": "web", "error": "its replacement failed on node w2: no access"}
    with pytest.raises(
        CommandError, match=r"web\.1 cannot leave node w1, and keeps running there: .*no access"
    ):
        wait_for_node(Replies(REPORT | {"tasks": [stays]}), "id", "drain")


def test_wait_fails_if_a_service_is_left_without_a_task():
    stranded = replaced("pending") | {"stranded": ["web"]}
    with pytest.raises(CommandError, match=r"service web has no task left(?s:.*)--availability active w1"):
        wait_for_drain(Replies(stranded, stranded), step=6)
    wait_for_node(Replies(stranded | {"tasks": [], "availability": "active"}), "id", "active")


@pytest.mark.parametrize(
    ("status", "duration", "task", "fails"),
    [
        (200, 9000, "t2", False),
        (500, 20, "t2", False),
        (None, 200, "", False),
        (503, 30000, "", True),
        (502, 30000, "t2", True),
        (400, 5000, "", True),
    ],
)
def test_wait_fails_if_a_held_request_does(status, duration, task, fails):
    entry = {"status": status, "duration_ms": duration, "task": task}
    line = json.dumps(entry | {"node": "n", "time": "t", "request_id": "r"}).encode() + b"\n"
    gap = [replaced("starting") | {"held": ["web"], "time": seconds} for seconds in (100, 103)]
    replies = Replies(*gap, REPORT | {"tasks": []})
    replies.stream = lambda _path, query: [line] if query == {"ref": "web", "since": "99.000"} else []
    with pytest.raises(CommandError, match=r"^1 held request to service web") if fails else nullcontext():
        wait_for_node(replies, "id", "drain")


def test_requests_count_while_volumes_are_moved_before_the_drain():
    entry = {"status": 503, "duration_ms": 30000, "task": "", "node": "n", "time": "t", "request_id": "r"}
    replies = Replies()
    asked = threading.Event()
    replies.get = lambda _path: asked.set() or {"held": ["web"], "time": 100}
    replies.stream = lambda _path, _query: [json.dumps(entry).encode() + b"\n"]
    requests = HeldRequests(replies)
    with requests.watching("id"):
        asked.wait()
    with pytest.raises(CommandError, match="1 held request to service web"):
        wait_for_node(
            SimpleNamespace(get=lambda *_, **__: REPORT | {"tasks": []}), "id", "drain", requests=requests
        )


@pytest.mark.parametrize("left", [True, False])
def test_wait_that_fails_for_one_task_says_whether_others_still_need_the_node(left):
    stays = MOVING | {"service": "web", "error": "no other node can take its volume"}
    other = MOVING | {"name": "db.1", "left": left}
    with pytest.raises(CommandError) as error:
        wait_for_node(Replies(REPORT | {"tasks": [stays, other]}), "id", "drain")
    assert ("Other tasks are still moving: keep node w1 up" in str(error.value)) is not left
