"""Completion and failure detection for stack rollouts."""

from types import SimpleNamespace

import pytest

from swarmpy.cli.commands.service.waiting import rollout as progress
from swarmpy.cli.commands.service.waiting import stall
from swarmpy.cli.commands.service.waiting.rollout import RolloutProgress
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.cli.parser.structured_values import parse_file_reference
from swarmpy.model import step_report

STARTING = {
    "job": False, "total": 1, "running": 0, "completed": 0, "finished": 0, "converged": False, "gave_up": False,
    "monitor": 5 * 10**9, "update": None, "pending": "", "failures": [],
}  # fmt: skip
UP = {"running": 1, "converged": True}


def crash(number):
    return {"failures": [{"task": str(number), "slot": "1", "error": "exit 3"}]}


@pytest.mark.parametrize(
    ("timeline", "text"),
    [
        ({1: UP, 5: UP, 6: UP}, "1/1 running"),
        ({1: UP, 2: crash(1), 7: UP, 11: UP, 12: UP}, "1/1 running"),
        ({1: {"finished": 1}}, "1/1 completed"),
        ({1: crash(1), 7: crash(2), 13: crash(3), 30: crash(4), 31: crash(4), 36: crash(5)}, "failed: its tasks keep failing: exit 3"),
        ({1: {"pending": "no suitable node"}, 60: {"pending": "x"}, 61: {"pending": "no room"}}, "failed: no room"),
        ({1: {"update": {"state": "rollback_started", "message": "back"}}, 9: UP | {"update": {"state": "rollback_completed", "message": "back", "error": "no image"}}}, "failed: back; last failure: no image"),
        ({1: {"update": {"state": "paused", "message": "paused"}} | crash(1)}, "failed: paused; last failure: exit 3"),
    ],
)  # fmt: skip
def test_rollout_finishes_only_at_last_status(timeline, text):
    rollout = RolloutProgress()
    for now, status in timeline.items():
        assert not rollout.done
        rollout.observe(STARTING | status, now)
    assert (rollout.done, rollout.text, rollout.failed) == (True, text, text.startswith("failed"))


UPDATING = {"total": 3, "update": {"state": "updating", "message": ""}}


@pytest.mark.parametrize(
    ("status", "text"),
    [
        (UPDATING | {"outdated": 3}, "3/3 running, 0 up to date"),
        (UPDATING | {"outdated": 1, "running": 1}, "2/3 running, 1 up to date"),
        (UPDATING | {"outdated": 3, "running": 1}, "4/3 running, 1 up to date"),
        (UPDATING | {"outdated": 0, "running": 3}, "3/3 running"),
        ({"total": 3, "outdated": 2, "update": {"state": "rollback_started", "message": "back"}}, "2/3 running, 0 up to date, back"),
        ({"total": 3, "running": 1, "finished": 1}, "1/3 running, 1 completed"),
        ({"total": 3, "finished": 2}, "0/3 running, 2 completed"),
        ({"total": 3, "job": True, "running": 2, "completed": 1, "finished": 1}, "1/3 completed"),
        ({"total": 0, "converged": True}, "0/0 running"),
    ],
)  # fmt: skip
def test_running_counts_exactly_the_tasks_that_run(status, text):
    rollout = RolloutProgress()
    rollout.observe(STARTING | status, 1)
    assert rollout.text == text


def test_unchanged_service_skips_monitoring_and_old_rollback():
    rollout = RolloutProgress(unchanged=True)
    rollout.observe(STARTING | UP | {"update": {"state": "rollback_completed", "message": ""}}, 1)
    assert (rollout.done, rollout.failed) == (True, False)


def test_unchanged_restarting_service_is_awaited():
    rollout, old = RolloutProgress(unchanged=True), {"update": {"state": "rollback_completed", "message": ""}}
    for now, status in enumerate((old, old, old | UP)):
        rollout.observe(STARTING | status, now)
    assert (rollout.done, rollout.text) == (False, "1/1 running, verifying")


def test_crash_looping_service_is_not_done_while_it_happens_to_run():
    rollout = RolloutProgress(unchanged=True)
    failing = {"failing": {"looping": True, "summary": "failed 2 times, last exit code 3"}}
    rollout.observe(STARTING | UP | crash(2) | failing | {"update": {"state": "completed"}}, 1)
    assert (rollout.done, rollout.text) == (False, "1/1 running, failed 2 times, last exit code 3")


def test_unchanged_service_with_paused_update_fails():
    rollout = RolloutProgress(unchanged=True)
    rollout.observe(STARTING | {"update": {"state": "paused", "message": "paused"}}, 1)
    assert (rollout.failed, rollout.text) == (True, "failed: paused")


@pytest.mark.parametrize(
    ("status", "state", "done", "text"),
    [
        (UP, "succeeded", True, "1/1 running"),
        (UP | {"update": {"state": "completed"}}, "running", False, "1/1 running, verifying"),
        ({"gave_up": True}, "running", False, "0/1 running"),
        (UP, "failed", True, "failed: why"),
    ],
)
def test_the_verdict_of_a_release_decides(status, state, done, text):
    rollout = RolloutProgress()
    verdict = {"verdict": {"state": state, "text": "why"}, "held": None, "awaits_promotion": False}
    rollout.observe(STARTING | status | verdict, 1)
    assert (rollout.done, rollout.text) == (done, text)


def test_secret_flag():
    assert parse_file_reference("pw") == {
        "Name": "pw",
        "File": {"Name": "pw", "UID": "0", "GID": "0", "Mode": 0o444},
    }
    assert parse_file_reference("src=a,target=/b,uid=1,gid=2,mode=0400")["File"] == {
        "Name": "/b",
        "UID": "1",
        "GID": "2",
        "Mode": 0o400,
    }
    for text in ("", "target=x", "src=a,mode=9", "src=a,owner=1", "a,b"):
        with pytest.raises(ValueError, match=r"required|invalid"):
            parse_file_reference(text)


@pytest.mark.parametrize(
    ("status", "hint"),
    [({"pending": "no suitable node"}, "see 'swarmpy explain a'"), ({"gave_up": True}, "'swarmpy status a'")],
)
def test_a_failed_rollout_points_to_where_the_cause_is(monkeypatch, status, hint):
    monkeypatch.setattr(stall, "PENDING_TIMEOUT", 0)
    reply = {"services": [STARTING | {"id": "1", "name": "a"} | status]}
    with pytest.raises(CommandError, match=f"{hint}$"):
        progress.wait_for_services(SimpleNamespace(call=lambda *_: reply), ["1"], quiet=True)


@pytest.mark.parametrize(("state", "polls"), [("rollback_completed", 2), ("paused", 0)])
def test_a_rollback_is_reported_once_every_node_has_applied_it(state, polls):
    status = STARTING | UP | {"id": "1", "name": "a", "update": {"state": state, "message": state}}
    behind = [["w1"], []]

    def call(_method, _path, body):
        if "Propagation" not in body:
            return {"services": [status]}
        nodes = {"nodes": 2, "behind": behind.pop(0), "failing_proxies": {}}
        return {"propagation": {"version": 7, "ending_releases": [], **nodes}}

    with pytest.raises(CommandError, match=state):
        progress.wait_for_services(SimpleNamespace(call=call), ["1"], quiet=True)
    assert len(behind) == 2 - polls


@pytest.mark.parametrize(("cause", "explained"), [("exit code 0", True), ("exit code 3", False)])
def test_a_service_that_keeps_exiting_with_0_is_told_how_to_run_once(monkeypatch, cause, explained):
    monkeypatch.setattr(stall, "MAX_SLOT_FAILURES", 1)
    monkeypatch.setattr(stall, "MIN_FAILING_SECONDS", 0)
    failing = {"cause": cause, "summary": cause, "count": 1, "looping": True, "log_task": ""}
    reply = {"services": [STARTING | crash(1) | {"id": "1", "name": "a", "failing": failing}]}
    with pytest.raises(CommandError) as raised:
        progress.wait_for_services(SimpleNamespace(call=lambda *_: reply, host=""), ["1"], quiet=True)
    assert ('restart: "no"' in str(raised.value)) == explained


@pytest.mark.parametrize(
    ("warning", "text"),
    [
        ("service a: no node can run it", "service a: no node can run it"),
        ("service a waits", "service a waits"),
        ("service ab is missing", "service a: service ab is missing"),
    ],
)
def test_a_warning_names_its_service_once(warning, text):
    assert step_report.with_subject({"kind": "service", "name": "a"}, warning) == text
