"""Tests of the two linearizability checkers, against each other and against known histories."""

import itertools
import json
import random
import re
from typing import Any, cast

import pytest

from swarmpy.sim.checkers.linearizability import (
    INFINITY,
    Op,
    StatesByIndex,
    check_effects,
    check_indexed,
    is_linearizable,
)
from swarmpy.sim.workloads.clients import Workload


def test_known_histories() -> None:
    write = Op(1, "write", "k", 0, 1, value="a", ok=True)
    assert is_linearizable([write, Op(2, "read", "k", 2, 3, value="a", ok=True)])
    assert not is_linearizable([write, Op(2, "read", "k", 2, 3, value=None, ok=True)])
    assert is_linearizable([write, Op(2, "read", "k", 0.5, 3, value=None, ok=True)])
    unknown = Op(1, "write", "k", 0, value="a")
    assert is_linearizable([unknown, Op(2, "read", "k", 5, 6, value="a", ok=True)])
    assert is_linearizable([unknown, Op(2, "read", "k", 5, 6, value=None, ok=True)])
    back = [Op(2, "read", "k", 5, 6, value="a", ok=True), Op(2, "read", "k", 7, 8, value=None, ok=True)]
    assert not is_linearizable([unknown, *back])
    cas = Op(3, "cas", "k", 2, 3, value="b", expected="a", ok=True)
    assert is_linearizable([write, cas])
    assert not is_linearizable([write, Op(3, "cas", "k", 2, 3, value="b", expected="z", ok=True)])


def test_search_agrees_with_brute_force() -> None:
    rng = random.Random(7)
    verdicts = []
    for _ in range(400):
        ops = [random_op(rng, number) for number in range(rng.randint(1, 5))]
        verdict = is_linearizable(ops)
        assert verdict == brute_force(ops)
        verdicts.append(verdict)
    assert True in verdicts
    assert False in verdicts


def random_op(rng: random.Random, number: int) -> Op:
    started = rng.uniform(0, 10)
    value = rng.choice(["a", "b", None])
    kind, expected = rng.choice(["read", "write", "cas"]), rng.choice(["a", None])
    op = Op(
        number, kind, "k", started, started + rng.uniform(0.1, 5), value=value, expected=expected, ok=True
    )
    op.matched = rng.random() < 0.7
    return op


def brute_force(ops: list[Op]) -> bool:
    for order in itertools.permutations(ops):
        if any(
            late.ended_at < early.started_at
            for place, early in enumerate(order)
            for late in order[place + 1 :]
        ):
            continue
        value = None
        for op in order:
            if op.kind == "read" and op.value != value:
                break
            if op.kind == "cas" and op.matched != (op.expected == value):
                break
            if op.kind == "write" or (op.kind == "cas" and op.matched):
                value = op.value
        else:
            return True
    return False


def test_indexed_check_agrees_with_search() -> None:
    """Both accept a correct history. After corruption, the indexed check rejects whatever the search rejects.
    It is stricter: it also rejects wrong results that some other order could explain.
    """
    rng = random.Random(11)
    caught = 0
    for _ in range(3000):
        ops, states = correct_history(rng)
        assert (check_by_index(ops, states), is_linearizable(ops)) == (None, True)
        corrupt_op(rng.choice([op for op in ops if op.ok] or ops), ops, rng)
        if not is_linearizable(ops):
            caught += 1
            assert check_by_index(ops, states) is not None, "\n".join(map(str, ops))
    assert caught > 500


def check_by_index(ops: list[Op], states: StatesByIndex) -> str | None:
    return check_indexed(ops, states) or check_effects(ops, states)


def correct_history(rng: random.Random) -> tuple[list[Op], dict[int, dict[str, Any]]]:
    """Return a linearizable history of one register, in which some writes get no response."""
    value, index, ops, states = None, 0, [], {0: dict[str, Any]()}
    for number in range(rng.randint(2, 6)):
        started, ended = 3 * number - rng.uniform(0, 5), 3 * number + rng.uniform(0, 5)
        op = Op(
            number, rng.choice(("read", "write", "cas")), "k", started, ended, value=f"v{number}", ok=True
        )
        if op.kind == "read":
            op.value = value
        else:
            index += 1
            op.expected = rng.choice((value, "v0")) if op.kind == "cas" else None
            op.matched = op.kind == "write" or op.expected == value
            value = op.value if op.matched else value
            states[index] = {"k": value}
            if rng.random() < 0.2:
                op.ok, op.ended_at = None, INFINITY
        op.index = index if op.ok else 0
        ops.append(op)
    return ops, states


def corrupt_op(op: Op, ops: list[Op], rng: random.Random) -> None:
    # The indexed check ignores reads of an unanswered write that has not started, which cannot happen.
    moved = ("early", "late") if all(op.ok for op in ops) else ()
    match rng.choice(("value", "took", "refused", *moved)):
        case "value":
            op.value = rng.choice(ops).value
        case "took":
            op.matched = not op.matched if op.kind == "cas" else op.matched
        case "refused":
            op.ok = False
        case "early":
            op.started_at, op.ended_at = op.started_at - 20, op.started_at - 15
        case "late":
            op.started_at, op.ended_at = op.started_at + 20, op.started_at + 25


def test_indexed_histories() -> None:
    states = {0: {}, 1: {"k": "a"}, 2: {"k": "b"}}
    one = Op(1, "write", "k", 0, 1, value="a", ok=True, index=1)
    two = Op(1, "write", "k", 2, 3, value="b", ok=True, index=2)
    assert check_indexed([one, two, Op(2, "read", "k", 4, 5, value="b", ok=True, index=2)], states) is None
    stale = Op(2, "read", "k", 4, 5, value="a", ok=True, index=1)
    assert "took effect before" in str(check_indexed([one, two, stale], states))
    wrong = Op(2, "read", "k", 4, 5, value="z", ok=True, index=2)
    assert "should have read" in str(check_indexed([one, two, wrong], states))
    lost = Op(1, "write", "k", 4, 5, value="c", ok=True, index=9)
    assert "no manager applied" in str(check_indexed([one, lost], states))
    hasty = Op(2, "write", "k", 3.5, 5, value="c", ok=True, index=2)
    assert "was observed by" in str(check_indexed([one, two, hasty], states))


@pytest.mark.parametrize(("result", "is_accepted"), [("a", True), ("b", False), ("x", False)])
def test_a_write_may_be_rolled_back_in_its_own_entry(result: str, is_accepted: bool) -> None:
    ops = [
        Op(0, "write", "k", 0, 1, value="a", ok=True, index=1),
        Op(0, "write", "k", 2, 3, value="b", ok=True, index=2),
        Op(0, "cas", "k", 4, 5, expected="b", value="c", ok=True, index=3),
    ]
    states = {0: {}, 1: {"k": "a"}, 2: {"k": "b"}, 3: {"k": result}}
    assert (check_effects(ops, states, allow_rollback=True) is None) == is_accepted
    assert check_effects(ops, states) is not None


@pytest.mark.parametrize(("then", "judged"), [("2", None), ("3", "wrong result|no effect")])
def test_write_overwritten_in_same_entry_is_accepted(then: str, judged: str | None) -> None:
    """Both writes were retried and report the second response's index. No state shows the first value."""

    def spec(mark: str) -> str:
        return json.dumps({"Labels": {"mark": mark}})

    workload = Workload(cast(Any, None), 2)
    workload.history = [
        Op(0, "write", "s", 0, 1, value=spec("1"), ok=True, index=1),
        Op(0, "cas", "s", 2, 9, expected=spec("1"), value=spec("2"), ok=True, index=5, read_index=1),
        Op(1, "cas", "s", 2, 9, expected=spec(then), value=spec("4"), ok=True, index=5, read_index=1),
    ]
    states = {0: {}, 1: {"s": spec("1")}, 3: {"s": spec("4")}, 5: {"s": spec("4")}}
    reason = workload.check_writes(states)
    assert reason is None if judged is None else reason is not None and re.search(judged, reason)
