"""The commands that restore from snapshots: bad input, and what they report."""

import json
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from swarmpy.cli.commands.backup.times import _last_time_of_day
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.features.images.adapter.store import FileBlobStore
from swarmpy.features.snapshots.adapter.restic import make_restic
from swarmpy.features.snapshots.cli import restore
from swarmpy.features.snapshots.feature import Snapshots
from swarmpy.features.snapshots.streams.cluster import save_cluster
from swarmpy.features.snapshots.streams.repository import write_manifest
from swarmpy.model.objects import Receiver
from swarmpy.model.snapshots import CLUSTER, Manifest, SavedCluster, SavedVolume, host_of, tags_of
from swarmpy.state.changes import Delete, Put
from swarmpy.streams import backup_file
from tests.api.conftest import rig  # noqa: F401  fixtures
from tests.backup.command_line import api_fixture, run  # noqa: F401  fixtures
from tests.backup.sample import PASSPHRASE, SAMPLE
from tests.restic_servers import PASSWORD, path_repository

SNAPSHOT = ("restore", "--from-snapshot", "/backups", "--password-file", "password")


def serve_snapshots(api, restic, blobs=None):
    api.server._feature_handlers = [Snapshots(lambda: restic, None, blobs, None).api_handlers]


@pytest.fixture(autouse=True)
def password(tmp_path):
    (tmp_path / "password").write_text(f"{PASSWORD}\n")


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (("restore",), "name a backup file, or a repository"),
        (("restore", "--at", "1h", "key"), "--at applies only to --from-snapshot"),
        ((*SNAPSHOT, "key"), "takes no backup file"),
        (SNAPSHOT[:3], "needs a password"),
        ((*SNAPSHOT, "--at", "yesterday"), "use a time of day"),
        (("restore", "--from-snapshot", "backups"), "unsupported repository"),
        (SNAPSHOT, "already part of a swarm"),
        (("snapshot", "restore"), "name one volume"),
        (("snapshot", "restore", "--list", "data"), "name one volume"),
        (("snapshot", "restore", "--cancel", "--overwrite", "data"), "cannot be combined"),
        (("snapshot", "restore", "--as", "", "--overwrite", "data"), "--as is empty"),
        (("snapshot", "restore", "--as", "../data", "data"), "invalid volume name"),
        (("snapshot", "restore", "data"), "cannot run restic"),
        (("snapshot", "restore", "--at", "", "data"), "--at is empty"),
        (
            ("snapshot", "restore", "--plan", "--overwrite", "data"),
            "--plan shows the restore of a whole node",
        ),
        (("snapshot", "restore", "--from", "w1", "--overwrite"), "--overwrite is for one volume"),
        (("snapshot", "ls", "--stack", ""), "--stack needs the name"),
        (("cp", "--at", "1h", "key", "web:/data"), "from a snapshot to a local path"),
        (("cp", "--chown", "app", "web:/data", "."), "from a local path to a task"),
        (("cp", "--chown", "app:", "key", "web:/data"), "invalid --chown"),
        (("stack", "restart", "shop"), "stack shop not found"),
    ],
)
async def test_bad_input_changes_nothing(api, run, words, said):  # noqa: F811  a fixture
    before = api.control.current
    code, output = await run(*words)
    assert (code, api.local.calls, api.control.current) == (1, [], before)
    assert said in output


@pytest.mark.restic
@pytest.mark.full
async def test_report_names_what_returns_and_what_does_not(api, run, tmp_path):  # noqa: F811  a fixture
    restic, repository = make_restic(tmp_path / "cache"), path_repository(tmp_path)
    serve_snapshots(api, restic, FileBlobStore(tmp_path / "images"))
    api.local.become("inactive")
    words = ("restore", "--from-snapshot", repository.location, "--password-file")
    assert "there is no repository at" in (await run(*words, "password"))[1]
    await restic.init(repository)
    assert "has no snapshot of a cluster" in (await run(*words, "password"))[1]
    (tmp_path / "wrong").write_text("wrong")
    assert "check --password-file" in (await run(*words, "wrong"))[1]

    state = backup_file.read(SAMPLE.read_bytes(), PASSPHRASE).state
    options = {"host": host_of(state.cluster.id), "tags": tags_of(CLUSTER, "s"), "salt": bytes(32)}
    ids, _ = await save_cluster(restic, repository, state, None, now=state.at, **options)
    dumps = SavedVolume(
        name="dumps", node_id="gone", node_name="w9", restic_id="1", snapshot_id="s", taken_at=10**18,
        size=2000, method="command",
    )  # fmt: skip
    manifest = Manifest(
        id="s", cluster_id=state.cluster.id, taken_at=state.at, volumes=(dumps,), errors=("w1 was down",),
        cluster=SavedCluster(restic_ids=ids, snapshot_id="s", taken_at=state.at),
    )  # fmt: skip
    await write_manifest(restic, repository, manifest)
    code, said = await run(*words, "password", "--dry-run")
    assert (code, api.local.calls) == (0, [])
    volume = next(item for item in state.volumes if item.users)
    assert "Volumes:   dumps of w9: 1.953KiB, 2001-09-09T01:46:40Z (" in said
    assert f"Missing:   {volume.name} of {volume.node_name} for {volume.users[0].name}: excluded" in said
    assert "Failed:    w1 was down" in said
    assert "rely only on what its snapshot command wrote" in said

    said = (await run(*words, "password"))[1]
    [request] = api.local.calls
    assert (request.grace, request.state.cluster.snapshots.repository) == (0, repository)
    assert "swarmpy snapshot configure --resume" in said
    assert f"swarmpy volume rm --force --node {volume.node_id} {volume.name}" in said


async def test_a_path_on_the_only_nodes_disk_is_refused(api, run, tmp_path):  # noqa: F811  a fixture
    serve_snapshots(api, make_restic(tmp_path / "cache"))
    others = [
        Delete("node", one.id) for one in api.control.current.nodes if one.id != api.local.view().node_id
    ]
    api.control.evolve(others)
    before, path = api.control.current, tmp_path / "backups" / "repository"
    code, said = await run("snapshot", "configure", "--repo", str(path), "--password-file", "password")
    assert (code, len(before.nodes), api.control.current, path.exists()) == (1, 1, before, False)
    assert "would be lost with the only node" in said


@pytest.mark.parametrize("quiet", [False, True])
async def test_report_has_the_nodes_labels_and_a_trial_has_no_receivers(api, run, tmp_path, quiet):  # noqa: F811  a fixture
    state = backup_file.read(SAMPLE.read_bytes(), PASSPHRASE).state
    node = next(node for node in state.nodes if node.manager_address)
    spec = json.dumps(json.loads(node.spec) | {"Labels": {"disk": "ssd", "rack": "a; b"}})
    changes = [Put(replace(node, spec=spec)), Put(Receiver(id="r", name="on-call", url="json://localhost"))]
    state = state.with_changes(changes, state.version, state.at)
    (tmp_path / "backup").write_bytes(backup_file.write(state, state.at, PASSWORD, bytes(32)))
    api.local.become("inactive")
    code, said = await run("restore", "--passphrase-file", "password", *["--no-notify"] * quiet, "backup")
    [request] = api.local.calls
    assert (code, len(request.state.receivers), "sends no notifications" in said) == (0, 1 - quiet, quiet)
    assert "Receivers: on-call" in said
    assert f"    swarmpy node update --label-add disk=ssd --label-add 'rack=a; b' {node.hostname}\n" in said


def test_a_volume_that_fits_no_node_is_an_error():
    waiting = {"name": "data", "from": "w1", "to": "", "taken_at": "2030-01-01T00:00:00Z", "total": 1}
    waiting |= {"failed": False, "error": "no node can take volume data"}
    client = SimpleNamespace(get=lambda _: {"restores": [waiting]})
    with pytest.raises(CommandError, match="not all volumes"):
        restore._follow_volumes(client, {"snapshot": {"volumes": [waiting]}, "manager": {"grace_period": 0}})


@pytest.mark.parametrize("hours", [1, 23])
def test_a_time_of_day_is_the_last_one_that_has_passed(hours):
    then = datetime.now(UTC).astimezone() - timedelta(hours=hours)
    assert _last_time_of_day(f"{then:%H:%M:%S}") == int(then.timestamp())
    assert not _last_time_of_day("24:00")


@pytest.mark.parametrize(
    ("text", "clock", "span"),
    [
        ("09:23Z", "09:23:59", "60"),
        ("09:23:41Z", "09:23:41", None),
        ("2027-01-05T09:23Z", "09:23:59", "60"),
        ("2027-01-05T10:23+01:00", "09:23:59", "60"),
        ("2027-01-05T10:23:00+01:00", "09:23:00", None),
    ],
)
def test_a_time_without_seconds_means_the_whole_minute(text, clock, span):
    parsed = SimpleNamespace(get_str={"at": text}.get, has=bool, get_bool=bool)
    query = restore._snapshot_query(parsed)
    assert (f"{datetime.fromtimestamp(int(query['at']), UTC):%T}", query.get("span")) == (clock, span)
