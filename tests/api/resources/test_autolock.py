"""The autolock routes, and how a locked manager presents itself."""

import json

import pytest
from msgspec.structs import replace

from swarmpy.migrations.state import convert
from swarmpy.model.errors import ClusterError, InvalidArgument, PermissionDenied
from swarmpy.model.objects import Cluster
from swarmpy.state.changes import Put
from tests.api.clients import scrape
from tests.api.conftest import Rig
from tests.monitoring import values


def stored(rig: Rig) -> Cluster:
    assert rig.control.current.cluster is not None
    return rig.control.current.cluster


async def update(rig: Rig, *, autolock: bool, rotate: bool = False) -> str:
    """Update the cluster, and return its unlock key."""
    path = f"/swarm/update?version={stored(rig).version}&rotateManagerUnlockKey={str(rotate).lower()}"
    assert (await rig.call("POST", path, {"EncryptionConfig": {"AutoLockManagers": autolock}}))[0] == 200
    return str((await rig.call("GET", "/swarm/unlockkey"))[1]["UnlockKey"])


async def test_enabling_makes_a_key_and_disabling_drops_it(rig: Rig) -> None:
    assert await update(rig, autolock=False, rotate=True) == ""
    first = await update(rig, autolock=True)
    assert first.startswith("SWMKEY-1-")
    assert await update(rig, autolock=True) == first
    assert await update(rig, autolock=True, rotate=True) not in ("", first)
    for path in ("/swarm", "/info", "/swarmpy/v1/status", "/swarmpy/v1/summary"):
        assert "SWMKEY" not in json.dumps(await rig.call("GET", path)), path
    assert await update(rig, autolock=False) == stored(rig).unlock_key == ""


async def test_key_stored_by_0_1_without_autolock_is_never_used(rig: Rig) -> None:
    rig.control.evolve([Put(replace(stored(rig), unlock_key="SWMKEY-1-old"))])
    rig.control.evolve(list(convert(rig.control.current).changes))
    assert await rig.call("GET", "/swarm/unlockkey") == (200, {"UnlockKey": ""})
    assert await update(rig, autolock=True) not in ("", "SWMKEY-1-old")


@pytest.mark.parametrize(
    ("error", "status"), [(None, 200), (InvalidArgument("malformed"), 400), (PermissionDenied("wrong"), 401)]
)
async def test_unlock_has_dockers_statuses(rig: Rig, error: ClusterError | None, status: int) -> None:
    rig.local.become("locked", manager=True)
    rig.local.error = error
    assert (await rig.call("POST", "/swarm/unlock", {"UnlockKey": "k"}))[0] == status


async def test_metrics_show_the_lock(rig: Rig) -> None:
    assert values(await scrape(rig), "swarmpy_daemon_locked") == [0]
    rig.local.become("locked", manager=True)
    assert values(await scrape(rig), "swarmpy_daemon_locked") == [1]
