"""The cluster state and the pushed images on their way through a real repository."""

import io
import os
import shutil
import tarfile
import zlib

import pytest
from msgspec.structs import replace

from swarmpy.adapters.linux.children import BACKGROUND
from swarmpy.features.images.adapter.archive import unpack
from swarmpy.features.images.adapter.store import FileBlobStore
from swarmpy.features.snapshots.adapter.restic import make_restic, process
from swarmpy.features.snapshots.api.volume_restores import find_manifest
from swarmpy.features.snapshots.streams.cluster import load_images, load_state, save_cluster
from swarmpy.features.snapshots.streams.repository import write_manifest
from swarmpy.model.errors import InvalidArgument, NotFound
from swarmpy.model.objects import Cluster, ReleaseSpec
from swarmpy.model.snapshots import CLUSTER, Manifest, SavedCluster, SavedVolume, host_of, tags_of
from swarmpy.model.specs import SECOND
from swarmpy.plan.images import blob_sizes
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState
from tests.cli.ssh.server import write_script
from tests.features.images.exports import export
from tests.restic_servers import path_repository

pytestmark = [pytest.mark.restic, pytest.mark.full]

DAY = 86400 * SECOND
SPEC = zlib.compress(b"{}")
VOLUME = SavedVolume(name="db", node_id="n", node_name="n", restic_id="0" * 64, snapshot_id="", taken_at=0)


async def ignore(_size):
    pass


async def test_state_and_images_in_use_return(tmp_path):
    restic, repository = make_restic(tmp_path / "cache"), path_repository(tmp_path)
    await restic.init(repository)
    store, empty = FileBlobStore(tmp_path / "leader"), FileBlobStore(tmp_path / "new")
    used, other = (unpack(io.BytesIO(export(top=top)), store) for top in (b"used", b"unused"))
    unused = replace(other, id="e" * 64)
    lost = replace(used, id="f" * 64, name="lost")
    uses = (
        ReleaseSpec(id=image.id, stack="s", kind="service", name="web", data=SPEC, pushed_image=image.id)
        for image in (used, lost)
    )
    state = ClusterState().with_changes(list(map(Put, (Cluster(id="c"), used, unused, lost, *uses))), 1, 1)

    async def save(day, cluster_id="c"):
        options = {"host": host_of(cluster_id), "tags": tags_of(CLUSTER, str(day)), "salt": bytes(32)}
        ids, errors = await save_cluster(restic, repository, state, store, now=day * DAY, **options)
        assert [error.split()[1] for error in errors] == ["lost"]
        saved = SavedCluster(restic_ids=ids, snapshot_id=str(day), taken_at=day * DAY)
        manifest = Manifest(
            id=str(day),
            cluster_id=cluster_id,
            taken_at=day * DAY,
            started_at=day * DAY - 60 * SECOND,
            cluster=saved,
            volumes=(replace(VOLUME, snapshot_id=str(day), taken_at=day * DAY - 30 * SECOND),),
        )
        await write_manifest(restic, repository, manifest)
        return saved

    first, second = await save(1), await save(2)
    assert second.restic_ids[1].startswith(first.restic_ids[1]), "unchanged images are not stored again"
    assert list((await load_state(restic, repository, second)).state.images) == list(state.images)
    await load_images(restic, repository, second, blob_sizes([used, lost]), empty, ignore)
    assert empty.digests() == set(blob_sizes([used]))
    archive = b"".join([data async for data in restic.dump(repository, second.restic_ids[1], "/images.tar")])
    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        assert {name.replace("/", ":") for name in tar.getnames()} == empty.digests()

    assert (await find_manifest(restic, repository, "", 2 * DAY - SECOND)).id == "1"
    assert (await find_manifest(restic, repository, "", 2 * DAY - 60 * SECOND)).id == "2"
    assert (await find_manifest(restic, repository, "", 2 * DAY - 30 * SECOND)).id == "2", "the volume's time"
    assert (await find_manifest(restic, repository, "", 2 * DAY - SECOND, span=60)).id == "2"
    with pytest.raises(NotFound, match="the first ended at 1970-01-02T00:00:00Z"):
        await find_manifest(restic, repository, "c", SECOND)
    await save(3, "other")
    with pytest.raises(InvalidArgument, match="choose one with --cluster"):
        await find_manifest(restic, repository, "", None)
    assert (await find_manifest(restic, repository, "c", None)).id == "2"


async def test_images_are_stored_at_low_priority(tmp_path, monkeypatch):
    """In the daemon's unit, restic would take the CPU from the applications, and from the gateway."""
    restic, repository = make_restic(tmp_path / "cache"), path_repository(tmp_path)
    await restic.init(repository)
    store = FileBlobStore(tmp_path / "leader")
    image = unpack(io.BytesIO(export()), store)
    use = ReleaseSpec(id=image.id, stack="s", kind="service", name="web", data=SPEC, pushed_image=image.id)
    state = ClusterState().with_changes(list(map(Put, (Cluster(id="c"), image, use))), 1, 1)
    log = tmp_path / "runs"
    write_script(tmp_path / "bin/restic", f'echo "$(nice) $*" >>{log}; exec {shutil.which("restic")} "$@"')
    monkeypatch.setattr(process, "PATH", f"{tmp_path}/bin:{process.PATH}")

    options = {"host": host_of("c"), "tags": tags_of(CLUSTER, "1"), "salt": bytes(32)}
    await save_cluster(restic, repository, state, store, now=DAY, **options)

    niceness = [int(run.split()[0]) for run in log.read_text().splitlines() if "images.tar" in run]
    assert niceness == [max(BACKGROUND.niceness or 0, os.nice(0))]
