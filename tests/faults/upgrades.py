"""Cases in which nodes get another version of swarmpy, one after the other, and the present one again.

What belongs here: the order of things, as docs/how-to/upgrade.md has it, and what must hold on the way. What does
not: in what the versions differ (versions.py).
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from swarmpy import __version__
from tests.e2e.cluster import wait_until
from tests.faults.cases import case
from tests.faults.harness import LONGEST, Field, undone
from tests.faults.recorder import NO_TASKS
from tests.faults.versions import MARK, NEWS, make_next

FAMILY = "upgrades and downgrades"
REFUSED = "a newer swarmpy"
"""What a manager says that cannot read what a later version wrote."""
PRESENT: tuple[str, ...] = ()


@contextmanager
def next_version(field: Field) -> Iterator[tuple[str, ...]]:
    """Words that start a daemon of the next version. Whatever comes of it, all nodes run the present one afterwards."""
    directory = field.lab.folder / "next"
    if not directory.exists():
        make_next(directory)

    def back() -> None:
        _forget_news(field)
        _install(field, PRESENT)

    with undone(back):
        yield ("env", f"PYTHONPATH={directory}")


def versions(field: Field) -> dict[str, str]:
    """What each node runs, as the cluster shows it."""
    return {name: row["Description"]["SwarmpyVersion"] for name, row in field.rows().items()}


def _install(field: Field, version: Sequence[str], *, but: str = "") -> None:
    """Give all nodes that version that do not have it: workers, then managers, the one that leads last."""
    runs, wanted, leader = versions(field), _name(version), field.leader()
    workers, managers = (field.rng.sample(some, len(some))
                         for some in (field.cluster.workers, field.cluster.managers))  # fmt: skip
    for name in [*workers, *sorted(managers, key=lambda item: item == leader)]:
        if name != but and runs[name] != wanted:
            _replace(field, name, version)


def _name(version: Sequence[str]) -> str:
    return MARK + __version__ if version else __version__


def _replace(field: Field, name: str, version: Sequence[str]) -> None:
    field.strike(name)
    field.restart(name, under=version)
    field.count("daemons replaced by another version")
    field.await_write()
    wait_until(lambda: versions(field)[name] == _name(version), LONGEST, f"{name} is shown with its version")


@case("upgrade", FAMILY, keeps=True)
def upgrade(field: Field) -> None:
    """Node by node to the next version, and back. Half-way, nodes of both carry out orders."""
    with next_version(field) as version:
        first, last = field.cluster.workers[0], field.leader()
        _replace(field, first, version)
        field.pulse(first)
        _install(field, version, but=last)
        field.pulse(last)
        _replace(field, last, version)
        wait_until(field.whole, LONGEST, "the cluster is whole with the next version")
        _install(field, PRESENT)


@case("upgrade-some", FAMILY, keeps=True)
def upgrade_some(field: Field) -> None:
    """Only a worker and the manager that leads, and back: versions are mixed all the time."""
    with next_version(field) as version:
        for name in (field.worker(), field.leader()):
            _replace(field, name, version)
            field.pulse(name)


@case("upgrade-used-early", FAMILY, keeps=True)
def upgrade_used_early(field: Field) -> None:
    """Somebody asks for what is new while a manager is not upgraded: that one says so, and the others go on. Nor
    can a manager go back before it is gone again."""
    with next_version(field) as version:
        late = field.follower()
        _install(field, version, but=late)
        while field.leader() == late:  # which would not know what is asked for
            field.restart(late)
        field.strike(late)
        _ask_for_news(field)
        _refuses(field, late)
        _replace(field, late, version)
        wait_until(field.whole, LONGEST, "the cluster is whole with the next version")
        back = field.follower()
        field.strike(back)
        field.restart(back)
        _refuses(field, back)
        _replace(field, back, version)


def _refuses(field: Field, name: str) -> None:
    """The manager says that it is too old, and the others go on without it."""
    wait_until(lambda: REFUSED in field.info(name)["Error"], LONGEST, f"{name} says that it is too old")
    field.await_write()


def _ask_for_news(field: Field) -> None:
    spec = {"Name": NEWS, "Labels": {NEWS: "onwards"}, **NO_TASKS}
    # By its id the service is found again where the answer to the first try was lost with the leader.
    request = f"{NEWS}-{time.time_ns()}"
    status, said = field.recorder.insist("POST", "/services/create", spec, request, good=(201,))
    assert status == 201, said


def _forget_news(field: Field) -> None:
    """Remove what only the next version can read, and wait until no manager would read it again."""
    status, said = field.recorder.insist("DELETE", f"/services/{NEWS}", None, "", good=(200, 404))
    if status == 404:
        return
    assert status == 200, said
    gone = time.monotonic()
    wait_until(lambda: field.recorder.next_ack(gone) is not None, LONGEST, "a later write is acknowledged")
    last = max(item["Version"]["Index"] for item in field.get("/services"))  # that of the later write

    def saved() -> bool:
        images = {name: field.home(name).glob("raft/snapshot/*.img") for name in field.cluster.managers}
        return all(any(int(item.stem, 16) > last for item in found) for found in images.values())

    wait_until(saved, LONGEST, "each manager has a snapshot without it")
