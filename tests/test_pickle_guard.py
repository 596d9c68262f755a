"""The pickle guard makes every unpickling function raise, and records attempts whose error is swallowed."""

import io
import pickle

import pysyncobj.pickle
import pytest

from tests.plugins.pickle_guard import PickleGuard

DATA = pickle.dumps([1])


@pytest.mark.parametrize(
    "attempt",
    [
        lambda: pickle.loads(DATA),
        lambda: pickle.load(io.BytesIO(DATA)),
        lambda: pickle.Unpickler(io.BytesIO(DATA)).load(),
        lambda: pickle._loads(DATA),
        lambda: pysyncobj.pickle.loads(DATA),
        lambda: pysyncobj.pickle.load(io.BytesIO(DATA)),
    ],
)
def test_unpickling_raises_and_is_recorded(attempt, pickle_guard: PickleGuard) -> None:
    with pytest.raises(AssertionError, match="unpickled"):
        attempt()
    assert pickle_guard.seen
    pickle_guard.seen.clear()


def test_pickle_allowed_disables_guard(pickle_allowed: None) -> None:
    assert pickle.loads(DATA) == [1]
