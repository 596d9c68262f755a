"""Fails any test during which something is unpickled."""

import pickle
from collections.abc import Iterator
from typing import Any

import pytest

from swarmpy.adapters.raft.pysyncobj_import import pysyncobj

LIBRARY = pysyncobj.pickle
"""Imported before the guard is installed, because importing it patches pickle's own unpickler."""


class PickleGuard:
    """Makes every unpickling function in this process raise, since unpickling executes arbitrary code.

    `seen` records attempts, because pysyncobj swallows its loaders' exceptions. `uninstall` is for tests that
    demonstrate the stock library's behavior.
    """

    NAMES = ("load", "loads", "_load", "_loads", "Unpickler", "_Unpickler")

    def __init__(self) -> None:
        self.seen: list[str] = []
        self.real = {name: getattr(pickle, name) for name in self.NAMES}
        guard = self

        class Refuser(self.real["_Unpickler"]):
            def __init__(self, *_: Any, **__: Any) -> None:
                guard.refuse()

        self.refusers = dict.fromkeys(("load", "loads", "_load", "_loads"), self.refuse)
        self.refusers |= {"Unpickler": Refuser, "_Unpickler": Refuser}

    def refuse(self, *_: Any, **__: Any) -> Any:
        self.seen.append("something was unpickled")
        raise AssertionError("something was unpickled")

    def install(self) -> None:
        for name, refuser in self.refusers.items():
            setattr(pickle, name, refuser)

    def uninstall(self) -> None:
        for name, real in self.real.items():
            setattr(pickle, name, real)


@pytest.fixture(scope="session", autouse=True)
def pickle_guard() -> Iterator[PickleGuard]:
    guard = PickleGuard()
    guard.install()
    yield guard
    guard.uninstall()


@pytest.fixture(autouse=True)
def nothing_is_unpickled(pickle_guard: PickleGuard) -> Iterator[None]:
    pickle_guard.seen.clear()
    yield
    assert not pickle_guard.seen


@pytest.fixture
def pickle_allowed(pickle_guard: PickleGuard) -> Iterator[None]:
    """Allow unpickling. Only for tests of the stock library."""
    pickle_guard.uninstall()
    yield
    pickle_guard.install()
