"""The model of the owner scenario accepts what was promised, and nothing else."""

import pytest

from swarmpy.sim.checkers.rows import Ledger
from swarmpy.sim.fakes.environment import Simulation

VOLUMES = ("data", "files")


@pytest.fixture
def sim():
    simulation = Simulation(0)
    yield simulation
    simulation.loop.close()


@pytest.fixture
def ledger(sim):
    """Each volume got row N at time N, for N from 1 to 5. The time is 6."""
    ledger = Ledger(sim)
    for number in range(1, 6):
        ledger.skipped = number
        for volume in VOLUMES:
            ledger.write(volume, b"shop %d" % number)
    ledger.skipped = 6
    return ledger


def rows(count):
    return b"".join(b"shop %d\n" % number for number in range(1, count + 1))


def test_a_period_has_the_content_from_before_it_and_not_that_of_its_end(ledger):
    assert ledger.between("data", 2.5, 4) == {rows(2), rows(3)}


@pytest.mark.parametrize(
    ("found", "promised", "succeeded", "rules"),
    [
        ({"data": 2, "files": 2}, VOLUMES, True, set()),
        ({}, VOLUMES, False, set()),
        ({}, VOLUMES, True, {"exact-rows"}),
        ({"data": 3}, ("data",), False, {"exact-rows", "one-instant"}),
        ({"data": 2}, VOLUMES, False, {"one-instant"}),
        ({"data": 2, "files": 2}, ("data",), True, {"no-lost-row"}),
    ],
)
def test_a_command_gives_all_that_it_promised_or_changes_nothing(ledger, found, promised, succeeded, rules):
    for volume, count in found.items():
        ledger.read("shop", volume, rows(count))
    contents = dict.fromkeys(promised, frozenset([rows(2)]))
    failures = ledger.check_outcome(contents, ledger.take_replacements(), 6, succeeded=succeeded)
    assert {rule for rule, _ in failures} == rules


def test_no_old_volume_is_written_to_once_another_has_gone_back(ledger):
    ledger.read("shop", "data", rows(2))
    ledger.skipped = 7
    ledger.write("files", b"shop 7")
    ledger.read("shop", "files", rows(2))
    contents = dict.fromkeys(VOLUMES, frozenset([rows(2)]))
    failures = ledger.check_outcome(contents, ledger.take_replacements(), 6, succeeded=True)
    assert [rule for rule, _ in failures] == ["one-instant"]


def test_only_rows_that_no_client_knows_of_may_vanish(ledger):
    for volume in VOLUMES:
        ledger.write(volume, b"shop 6 unacknowledged")
    ledger.read("shop", "data", rows(5))
    ledger.read("shop", "files", rows(4))
    assert [one.volume for one in ledger.take_replacements()] == ["files"]


def test_a_snapshot_lacks_a_volume_of_which_it_has_no_rows_of_its_time(ledger):
    ledger.write("files", b"shop 6")
    assert ledger.lacking(VOLUMES, {rows(5), rows(6)}, 6.5, 7) == []
    assert ledger.lacking(VOLUMES, {rows(5)}, 6.5, 7) == ["files"]
    ledger.abandoned.add("files")
    assert ledger.lacking(VOLUMES, {rows(4)}, 6.5, 7) == ["data"]


def test_another_stacks_rows_are_a_violation(sim, ledger):
    ledger.read("shop", "data", b"blog 1\n")
    assert sim.violation.rule == "own-rows"
