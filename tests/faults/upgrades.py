"""Fault cases for rolling upgrades and downgrades, following docs/how-to/upgrade.md."""

import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from swarmpy import __version__
from tests.e2e.cluster import wait_until
from tests.faults.cases import case
from tests.faults.harness import WAIT_TIMEOUT, Harness, with_undo
from tests.faults.recorder import NO_TASKS
from tests.faults.versions import NEW_FEATURE, VERSION_PREFIX, make_next

FAMILY = "upgrades and downgrades"
OUTDATED_ERROR = "a newer swarmpy"
"""Part of the error of a manager that cannot read an entry from a newer version."""
CURRENT: tuple[str, ...] = ()


@contextmanager
def next_version(field: Harness) -> Iterator[tuple[str, ...]]:
    """Yield the command prefix that runs the next version. All nodes are downgraded again afterwards."""
    directory = field.lab.folder / "next"
    if not directory.exists():
        make_next(directory)

    def back() -> None:
        _remove_new_feature(field)
        _install(field, CURRENT)

    with with_undo(back):
        yield ("env", f"PYTHONPATH={directory}")


def versions(field: Harness) -> dict[str, str]:
    """Return each node's version as reported by the cluster."""
    return {name: row["Description"]["SwarmpyVersion"] for name, row in field.rows().items()}


def _install(field: Harness, version: Sequence[str], *, but: str = "") -> None:
    """Install `version` on all nodes that lack it: workers, then managers, with the leader last."""
    runs, wanted, leader = versions(field), _name(version), field.leader()
    workers, managers = (field.rng.sample(some, len(some))
                         for some in (field.cluster.workers, field.cluster.managers))  # fmt: skip
    for name in [*workers, *sorted(managers, key=lambda item: item == leader)]:
        if name != but and runs[name] != wanted:
            _replace(field, name, version)


def _name(version: Sequence[str]) -> str:
    return VERSION_PREFIX + __version__ if version else __version__


def _replace(field: Harness, name: str, version: Sequence[str]) -> None:
    field.strike(name)
    field.restart(name, under=version)
    field.count("daemons replaced by another version")
    field.await_write()
    wait_until(
        lambda: versions(field)[name] == _name(version), WAIT_TIMEOUT, f"{name} is shown with its version"
    )


@case("upgrade", FAMILY, keeps=True)
def upgrade(field: Harness) -> None:
    """Upgrade node by node, then downgrade. Halfway, nodes of both versions must run tasks."""
    with next_version(field) as version:
        first, last = field.cluster.workers[0], field.leader()
        _replace(field, first, version)
        field.pulse(first)
        _install(field, version, but=last)
        field.pulse(last)
        _replace(field, last, version)
        wait_until(field.whole, WAIT_TIMEOUT, "the cluster is whole with the next version")
        _install(field, CURRENT)


@case("upgrade-some", FAMILY, keeps=True)
def upgrade_some(field: Harness) -> None:
    """Upgrade only a worker and the leader, then downgrade, so that versions stay mixed throughout."""
    with next_version(field) as version:
        for name in (field.worker(), field.leader()):
            _replace(field, name, version)
            field.pulse(name)


@case("upgrade-used-early", FAMILY, keeps=True)
def upgrade_used_early(field: Harness) -> None:
    """Use a new feature before one manager is upgraded. It must report the error while the others continue.

    A manager cannot be downgraded either until the feature is no longer in use.
    """
    with next_version(field) as version:
        late = field.follower()
        _install(field, version, but=late)
        while field.leader() == late:  # an old leader would not know the feature
            field.restart(late)
        field.strike(late)
        _use_new_feature(field)
        _await_outdated(field, late)
        _replace(field, late, version)
        wait_until(field.whole, WAIT_TIMEOUT, "the cluster is whole with the next version")
        back = field.follower()
        field.strike(back)
        field.restart(back)
        _await_outdated(field, back)
        _replace(field, back, version)


def _await_outdated(field: Harness, name: str) -> None:
    """Wait until the manager reports that it is too old and the others commit writes without it."""
    wait_until(
        lambda: OUTDATED_ERROR in field.info(name)["Error"], WAIT_TIMEOUT, f"{name} says that it is too old"
    )
    field.await_write()


def _use_new_feature(field: Harness) -> None:
    spec = {"Name": NEW_FEATURE, "Labels": {NEW_FEATURE: "onwards"}, **NO_TASKS}
    # The request ID makes the retry idempotent if the first response is lost with the leader.
    request = f"{NEW_FEATURE}-{time.time_ns()}"
    status, said = field.recorder.insist("POST", "/services/create", spec, request, good=(201,))
    assert status == 201, said


def _remove_new_feature(field: Harness) -> None:
    """Remove the service that only the next version can read, and wait until snapshots cover its removal."""
    status, said = field.recorder.insist("DELETE", f"/services/{NEW_FEATURE}", None, "", good=(200, 404))
    if status == 404:
        return
    assert status == 200, said
    gone = time.monotonic()
    wait_until(
        lambda: field.recorder.next_ack(gone) is not None, WAIT_TIMEOUT, "a later write is acknowledged"
    )
    last = max(item["Version"]["Index"] for item in field.get("/services"))  # the version of the later write

    def saved() -> bool:
        images = {name: field.home(name).glob("raft/snapshot/*.img") for name in field.cluster.managers}
        return all(any(int(item.stem, 16) > last for item in found) for found in images.values())

    wait_until(saved, WAIT_TIMEOUT, "each manager has a snapshot without it")
