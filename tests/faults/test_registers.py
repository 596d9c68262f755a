"""The consistency checkers, compared with the simulator's linearizability search."""

from hypothesis import given
from hypothesis import strategies as st

from swarmpy.sim.checkers.linearizability import Op, is_linearizable
from tests.faults.registers import ObjectTracker, Register


def is_accepted(ops: list[Op]) -> bool:
    """Return whether the register accepts a history of one writer and several readers."""
    register = Register("x")
    events = sorted(
        [(op.started_at, True, place) for place, op in enumerate(ops)]
        + [(op.ended_at, False, place) for place, op in enumerate(ops)]
    )
    floors: dict[int, tuple[int, int]] = {}
    for _, begins, place in events:
        op = ops[place]
        if op.kind == "write":
            (register.write_begins if begins else register.write_acked)(op.value)
        elif begins:
            floors[place] = register.read_begins()
        else:
            register.read_ends(floors[place], op.value, "a reader")
    return not register.problems


@st.composite
def histories(draw: st.DrawFn) -> list[Op]:
    """Generate sequential writes of 1, 2, 3 and arbitrary reads, with no simultaneous events."""
    writes, reads = draw(st.integers(0, 4)), draw(st.integers(1, 4))
    moments = [float(item) for item in draw(st.permutations(range(2 * (writes + reads))))]
    bounds = sorted(moments[: 2 * writes])
    ops = [Op(0, "write", "x", bounds[2 * n], bounds[2 * n + 1], value=n + 1, ok=True) for n in range(writes)]
    for number in range(reads):
        started, ended = sorted(moments[2 * writes + 2 * number :][:2])
        ops.append(
            Op(number + 1, "read", "x", started, ended, value=draw(st.integers(0, writes + 1)), ok=True)
        )
    return ops


@given(histories())
def test_register_agrees_with_linearizability_search(ops: list[Op]) -> None:
    assert is_accepted(ops) == is_linearizable(ops, 0)


def test_stale_read_is_reported() -> None:
    register = Register("x")
    register.write_begins(1)
    early = register.read_begins()
    register.write_acked(1)
    late = register.read_begins()
    register.read_ends(early, 0, "one that began before")
    assert register.problems == []
    register.read_ends(late, 0, "reader 2")
    assert register.problems == ["x: reader 2 read 0 after 1 was acknowledged"]


def test_non_monotonic_and_future_reads_are_reported() -> None:
    register = Register("x")
    register.write_begins(1)
    register.read_ends(register.read_begins(), 1, "one")
    register.read_ends(register.read_begins(), 0, "two")
    register.read_ends(register.read_begins(), 7, "three")
    assert register.problems == ["x: two read 0 after 1 was read", "x: three read 7, which nobody wrote"]


def test_lost_and_resurrected_objects_are_reported() -> None:
    book = ObjectTracker()
    for name in ("a", "b", "c"):
        book.create_acked(name)
    book.removal_begins("a")
    book.removal_acked("a")
    before = book.look()
    book.removal_begins("b")  # concurrent with the list, so either result is valid
    assert book.contradictions(before, {"c"}) == []
    assert book.contradictions(before, {"b", "c"}) == []
    assert book.contradictions(before, {"a"}) == [
        "c was made, and is not there",
        "a was removed, and is there",
    ]
