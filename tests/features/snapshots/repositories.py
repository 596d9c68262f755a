"""Snapshot repositories: a sample setting, and fixtures for real ones on a path, SFTP and S3."""

from contextlib import nullcontext

import pytest

from swarmpy.features.snapshots.adapter.restic import make_restic, process
from swarmpy.model.objects import Repository
from swarmpy.model.snapshots import TAG
from tests import restic_servers as servers

OURS = {"host": "ours", "tags": (TAG, "volume")}
SERVERS = {
    "path": lambda directory: nullcontext(servers.path_repository(directory)),
    "sftp": servers.sftp_server,
    "s3": servers.s3_server,
}
KINDS = ["path", pytest.param("sftp", marks=pytest.mark.ssh), pytest.param("s3", marks=pytest.mark.s3)]
REPOSITORY = Repository(location="/backups", password="secret")


@pytest.fixture(params=["distribution", pytest.param("recent", marks=pytest.mark.s3)])
def restic(request, tmp_path, monkeypatch):
    if request.param == "recent":
        monkeypatch.setattr(process, "PATH", f"{servers.TOOLS}:{process.PATH}")
    return make_restic(tmp_path / "cache", "here")


@pytest.fixture
async def repository(restic, tmp_path):
    await restic.init(created := servers.path_repository(tmp_path))
    return created
