"""What a second `node reboot` has to do."""

import hashlib
import itertools
from dataclasses import replace

import pytest

from swarmpy.features.maintenance.plan import resume
from swarmpy.features.maintenance.plan.cluster import Cluster, Node
from swarmpy.features.maintenance.plan.resume import RESUME_TIME, Marks, Request
from swarmpy.model.labels.reboot import Reboot

ALL = Request(frozenset("abc"))
REQUESTS = [
    Request(*fields)
    for fields in itertools.product(map(frozenset, ("abc", "ab")), ("", "x", "y"), (False, True))
]


def plan(request, label=None, now=1, **marks):
    """Node a has the label."""
    nodes = {key: Node(key, key) for key in "bc"} | {"a": Node("a", "a", reboot=label)}
    found = {key: marks.get(key, Marks()) for key in request.node_ids}
    return resume.plan(request, Cluster(now, nodes, {}), found)


def test_a_different_request_finishes_the_earlier_run_and_does_all_of_its_own_work():
    for (first, second), restore in itertools.product(itertools.permutations(REQUESTS, 2), ("", "active")):
        outdated = Marks(needs_reboot=True)
        work = plan(second, Reboot(first.run, 0, restore), a=outdated, b=Marks(first.run))
        assert work == replace(plan(second, a=outdated), unfinished={"a"}, passed_over={"b"})
        assert "a" in work.new


@pytest.mark.parametrize("asked", REQUESTS)
def test_the_same_request_continues(asked):
    work = plan(asked, Reboot(asked.run, 0, "active"), b=Marks(asked.run))
    assert (work.unfinished, work.due, work.new) == ({"a"}, {"b"}, set())


def test_a_machine_that_was_rebooted_by_hand_or_not_yet_marked_still_gets_the_command():
    assert plan(ALL, b=Marks(ALL.run), c=Marks(awaits_command=True)).due == {"b", "c"}


def test_if_required_takes_a_machine_that_needs_another_reboot():
    asked = replace(ALL, if_required=True)
    assert plan(asked, Reboot(asked.run, 0), c=Marks(needs_reboot=True)).due == {"c"}


def test_an_old_run_starts_again_but_its_paused_node_is_still_returned():
    for restore, unfinished in (("", set()), ("active", {"a"})):
        work = plan(ALL, Reboot(ALL.run, 0, restore), RESUME_TIME)
        assert (work.unfinished, work.due) == (unfinished, ALL.node_ids)


def test_a_plain_run_of_0_4_is_continued():
    assert plan(ALL, b=Marks(hashlib.sha256(b"a b c").hexdigest()[:12])).due == {"b"}


@pytest.mark.parametrize(
    ("now", "restore", "expected"),
    [
        ("pause", "active", "active"),
        ("active", "pause", "pause"),
        ("drain", "active", "drain"),
        ("pause", "", "pause"),
    ],
)
def test_the_availability_that_an_unfinished_node_gets_back(now, restore, expected):
    node = Node("a", "a", availability=now, reboot=Reboot("0", 0, restore))
    assert resume.original_availability(node) == expected
