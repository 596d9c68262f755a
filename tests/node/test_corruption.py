"""Corruption of a manager's files is detected. `python -m tests.node.corruption` runs more cases."""

from tests.node.corruption import Disk, campaign, outcome


def test_corrupt_data_is_never_served() -> None:
    counted, wrong = campaign(500, 1)
    assert wrong == []
    paths = {path for path, _ in counted}
    assert len(paths) == 7
    for path in paths:
        assert counted[path, "detected"] >= 30, path


def test_served_corruption_is_reported() -> None:
    whole = Disk().whole
    assert outcome(whole, whole) == "benign"
    assert outcome(whole, whole | {"record": ValueError()}) == "detected"
    assert outcome(whole, whole | {"record": None}).startswith("SERVED: record is None")
