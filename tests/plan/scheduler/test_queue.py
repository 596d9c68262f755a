"""PriorityQueue yields its members in priority order after any sequence of operations."""

from itertools import islice

from hypothesis import given
from hypothesis import strategies as st

from swarmpy.plan.scheduler.queue import PriorityQueue

OPERATIONS = st.tuples(
    st.sampled_from(["put", "add", "discard", "serve"]), st.sampled_from("abcde"), st.integers(0, 3)
)


@given(st.lists(OPERATIONS, max_size=60))
def test_queue_matches_a_sorted_set(story):
    turns, naive = dict.fromkeys("abcde", 0), set()
    line = PriorityQueue(turns.__getitem__)
    for move, one, number in [*story, ("serve", "", 5)]:
        if move == "put":
            turns[one] = number
            line.put(one)
            naive.add(one)
        elif move == "add":
            line.add_all({one})
            naive.add(one)
        elif move == "discard":
            line.discard(one)
            naive.discard(one)
        else:
            list(line.sort())
            first = sorted(naive, key=lambda key: (turns[key], key))[:number]
            assert list(islice(line, number)) == first
            naive -= set(first)
        assert line.members == naive


def test_key_readded_during_iteration_waits_for_next_sort():
    line = PriorityQueue(lambda _: 0)
    for _ in range(2):  # creates two heap entries
        line.put("a")
        list(line.sort())
    served = []
    for item in line:
        served.append(item)
        line.put(item)
    assert (served, line.members) == (["a"], {"a"})
