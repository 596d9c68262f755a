"""A lab case that is marked `alone` runs while no other worker of pytest-xdist runs one.

Such a case overloads the machine, or asserts something that only holds on an idle one.
"""

import fcntl
from collections.abc import Generator
from pathlib import Path

import pytest


@pytest.hookimpl(wrapper=True, tryfirst=True)  # outside pytest-timeout, so that the wait does not count
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    if not hasattr(item.config, "workerinput") or item.get_closest_marker("lab") is None:
        return (yield)
    folder = Path(item.config.option.basetemp).parent  # each worker has a folder in the run's
    with (folder / "next.lock").open("w") as next_in_line, (folder / "labs.lock").open("w") as labs:
        fcntl.flock(
            next_in_line, fcntl.LOCK_EX
        )  # or the other workers' cases could overtake this one forever
        fcntl.flock(labs, fcntl.LOCK_EX if item.get_closest_marker("alone") else fcntl.LOCK_SH)
        fcntl.flock(next_in_line, fcntl.LOCK_UN)
        return (yield)
