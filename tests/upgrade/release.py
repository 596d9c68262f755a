"""The released versions from the repository's history, and the files that they wrote for the tests.

`python -m tests.upgrade.release VERSION` (as root) writes that version's files again. Their keys belong to a lab that is gone.
"""

import io
import json
import runpy
import subprocess
import sys
import tarfile
import time
from contextlib import ExitStack
from pathlib import Path
from shlex import quote

from swarmpy import __version__
from swarmpy.host.versions import major_minor
from swarmpy.lab import cluster as lab_cluster
from swarmpy.lab import lab as labs
from swarmpy.lab.layout import CLIENT, Lab
from tests.bench_lab import temporary_lab
from tests.e2e.cluster import WEB_1, WEB_2, Cluster, wait_until
from tests.e2e.monitoring import webhook
from tests.e2e.traffic import traffic
from tests.upgrade import followed, old_python
from tests.webhook import Webhook, serving

COMMITS = {
    "0.1.0": "29c705f",
    "0.2.0": "b7f796c",
    "0.3.0": "cf81b21",
    "0.4.0": "ddb69e9c",
    "0.5.0": "6834086d",
    "0.6.0": "cb5e606e",
    "0.7.0": "e3bab3c2",
    "0.8.0": "2a7f093b",
    "0.9.0": "08b34f15",
}
LATEST = list(COMMITS)[-1]


def since(first: str) -> list[str]:
    """Return that release and all later ones."""
    versions = list(COMMITS)
    return versions[versions.index(first) :]


HERE = Path(__file__).parent
STATES = {version: HERE / f"state-{version}.tar.gz" for version in COMMITS}
BACKUPS = {version: HERE / f"cluster-{version}.backup" for version in since("0.2.0")}
OTHER_FILES = {version: HERE / f"files-{version}.tar.gz" for version in since("0.3.0")}
"""A snapshot repository, volume marks, a checkpoint, a user's contexts and a manager's file of notifications."""
REPLICAS = {version: HERE / f"replica-{version}.tar.gz" for version in since("0.4.0")}
"""The primary's files about a replicated volume, and its cluster's backup. replica.py writes them."""
BUILT_IN = {version: HERE / f"built-in-{version}.tar.gz" for version in since("0.8.0")}
"""A built-in repository, the agent's files, and their cluster's backup. built_in.py writes them."""
MARK = "swarmpy-mark.json"
STORED_ROUTE = "blog.test,tls=off,eject=false"
DASHBOARD = "ops.test"
SECRET_FILE = b"\x00\xffkey"
SHOP = """
services:
  web:
    image: %s
    x-routes: [{host: shop.test, tls: "off"}, {host: secure.test, tls: internal}]
    x-canary: 25%%
    stop_grace_period: 1s
    deploy: {replicas: 2, update_config: {monitor: 1s}}
"""
WITH_OLD_PYTHON = """#!/bin/sh
# Runs a command, with the Python of the releases up to 0.8.0 in place of the present one.
for word; do
    shift
    if [ "$word" = {new} ]; then word={old}; fi
    set -- "$@" "$word"
done
exec "$@"
"""


def passphrase(version: str) -> str:
    """Return that of the version's backup file and snapshot repository."""
    return f"written by {version}"


def check_out(directory: Path, version: str, *further: str) -> tuple[str, ...]:
    """Unpack the release with any `further` paths, and return the command prefix that makes a daemon run it."""
    root = Path(__file__).parents[2]
    paths = ("swarmpy", "docs", "deploy", "requirements.lock")  # the package has links to the last two
    command = ["git", "archive", COMMITS[version], *paths, *further]
    archive = subprocess.run(command, cwd=root, check=True, capture_output=True)
    directory.mkdir(exist_ok=True)
    subprocess.run(["tar", "-x", "-C", directory], input=archive.stdout, check=True)
    return command_prefix(directory)


def command_prefix(directory: Path) -> tuple[str, ...]:
    """Return the prefix that makes a command run the release in `directory`."""
    prefix = ("env", "-C", str(directory), f"PYTHONPATH={directory}")
    version = runpy.run_path(str(directory / "swarmpy/__init__.py"))["__version__"]
    if major_minor(version) > major_minor(old_python.LAST_RELEASE):
        return prefix
    script = directory / "with-old-python"
    script.write_text(WITH_OLD_PYTHON.format(new=quote(sys.executable), old=quote(str(old_python.program()))))
    script.chmod(0o755)
    return (str(script), *prefix)


def form(lab: Lab, release: tuple[str, ...]) -> Cluster:
    """Form a cluster of that release on a lab that has none."""
    lab_cluster.bootstrap(lab, print, wrapper=release)
    return Cluster(lab)


def use_features_of_0_2(cluster: Cluster) -> None:
    """Create `db`, with a secret, a config, a volume and a pushed image; a finished job; and a scheduled one."""
    context = cluster.lab.folder / "image"
    context.mkdir()
    (context / "Dockerfile").write_text("FROM sleeper\nENV BUILT=1\n")
    cluster.docker("build", "-q", "-t", "pushed:1", str(context))
    cluster.swarmpy("image", "push", "pushed:1")
    cluster.swarmpy("secret", "create", "password", "-", stdin="first")
    cluster.swarmpy("secret", "update", "password", "-", stdin="second")
    cluster.swarmpy("config", "create", "settings", "-", stdin="a=1")
    files = ("--secret", "password", "--config", "settings", "--mount", "source=data,target=/data")
    cluster.create("db", *files, "--volume-affinity", "required", image="pushed:1")
    job = ("service", "create", "-q", "--mode", "replicated-job", "--name")
    cluster.swarmpy(*job, "migrate", "registry:5000/busybox", "true")
    cluster.swarmpy(*job, "yearly", "-d", "--schedule", "@yearly", "registry:5000/busybox", "true")
    cluster.wait_running("db", 1)
    cluster.swarmpy("exec", "db", "sh", "-c", "echo row >/data/table")


def use_features_of_0_3(cluster: Cluster, hook: Webhook, version: str) -> None:
    """Create the routed stack `shop` with a canary that waits at 25%; its deployer, with the context `prod`; a
    receiver; and a snapshot with a pushed image and the volume `notes`, which has moved from w1 to m1.
    """
    folder = cluster.lab.folder
    (folder / "text").mkdir()
    (folder / "text/Dockerfile").write_text("FROM scratch\nCOPY Dockerfile /\n")
    cluster.docker("build", "-q", "-t", "text:1", str(folder / "text"))
    cluster.swarmpy("image", "push", "text:1")
    cluster.create("idle", "--replicas", "0", image="text:1", command=("/none",))

    cluster.swarmpy("node", "update", "--label-add", "notes=yes", "w1")
    place = ("--constraint", "node.labels.notes==yes", "--stop-signal", "KILL")
    cluster.create("notes", *place, "--mount", "source=notes,target=/data")
    cluster.wait_running("notes", 1)
    cluster.swarmpy("exec", "notes", "sh", "-c", "echo saved >/data/file; chmod 640 /data/file")
    cluster.swarmpy("node", "update", "--label-add", "notes=yes", "m1")
    cluster.swarmpy("volume", "move", "notes", "--to", "m1", seconds=90)

    cluster.swarmpy("swarm", "update", "--api-port", "2376")
    token = cluster.swarmpy("user", "create", "ci", "--role", "deployer", "--stack", "shop").stdout
    cluster.swarmpy("grant", "add", "shop", "host=shop.test", "host=secure.test")
    managers = ",".join(cluster.lab.node(name).address for name in cluster.managers)
    cluster.swarmpy("context", "create", "prod", f"tcp://{managers}", "--token-file", "-", stdin=token)
    for message, image in (("first", WEB_1), ("second", WEB_2)):
        cluster.swarmpy("stack", "deploy", "-c", "-", "-m", message, "shop", stdin=SHOP % image, seconds=120)

    cluster.swarmpy("notify", "add", "--name", "ops", "-", stdin=hook.url)
    repository = ("--repo", str(folder / "repository"), "--password-file", "-", "--force")
    settings = ("--schedule", "none", "--keep", "last=5")
    cluster.swarmpy("snapshot", "configure", *repository, *settings, stdin=passphrase(version), seconds=200)
    cluster.swarmpy("snapshot", "create", seconds=200)


def use_features_of_0_5(cluster: Cluster) -> None:
    """Add a floating address, and create `wiki`, with a checkpoint, and output and a request in the history."""
    address = cluster.lab.floating_address
    cluster.swarmpy("address", "add", address)
    command = ("sh", "-c", "echo started version $VERSION; echo $VERSION >>/data/versions; exec serve")
    flags = ("--route=wiki.test,tls=off", "--mount=source=wiki,target=/data", "--checkpoint=true")
    cluster.create("wiki", *flags, command=command)
    cluster.wait_running("wiki", 1)
    cluster.swarmpy("service", "update", "-q", "--image", WEB_2, "wiki", seconds=120)
    request = ["curl", "--noproxy", "*", "-H", "Host: wiki.test", f"http://{address}/front-page"]
    assert labs.run_on_node(cluster.lab, CLIENT, request).returncode == 0


def use_features_of_0_6(cluster: Cluster) -> None:
    """Create `broken`, whose route is on record as failing."""
    check = ("--health-cmd=true", "--health-interval=1s")  # in place of the readiness probe
    cluster.create("broken", "--route=broken.test,tls=off", "--env=STATUS=500", *check)
    with traffic(cluster, f"{cluster.lab.node('m1').address}:80", rate=2, host="broken.test"):
        wait_until(
            lambda: "are failing" in cluster.swarmpy("explain", "broken").stdout, 180, "it is reported"
        )


def use_features_of_0_7(cluster: Cluster) -> None:
    """Limit the route of `broken`, store a secret's file with `blog`, and pause repairs."""
    limits = "--route-add=broken.test,tls=off,max-requests=4,deny=192.0.2.0/24"
    cluster.swarmpy("service", "update", "-d", limits, "broken")
    content = cluster.lab.folder / "key"
    content.write_bytes(SECRET_FILE)
    cluster.swarmpy("stack", "env", "set", "--path=key", f"--value-file={content}", "--no-deploy", "blog")
    cluster.swarmpy("swarm", "update", "--pause-repairs", "2h")


def ask_dashboard(cluster: Cluster, node: str, path: str, credential: str, *flags: str) -> str:
    """Return the reply to a request from outside the cluster, or "" if it fails."""
    resolve = ("--resolve", f"{DASHBOARD}:443:{cluster.lab.node(node).address}")
    headers = ("-H", f"Authorization: Bearer {credential}", "-H", f"Origin: https://{DASHBOARD}")
    curl = ["curl", "-fsk", "--noproxy", "*", "-m", "20", *resolve, *headers, *flags]
    return labs.run_on_node(cluster.lab, CLIENT, [*curl, f"https://{DASHBOARD}/api/{path}"]).stdout


def sign_in(cluster: Cluster) -> str:
    """Have the managers serve the dashboard, as 0.9.0 can, and return a session of the new viewer `ann`."""
    cluster.swarmpy("swarm", "update", "--dashboard", f"{DASHBOARD},tls=internal")
    token = cluster.swarmpy("user", "create", "ann", "--role=viewer").stdout.strip()
    replies = []

    def is_signed_in():
        replies.append(ask_dashboard(cluster, "m1", "sign-in", token, "-d", "{}"))
        return replies[-1]

    wait_until(is_signed_in, 60, "the dashboard is served")
    return json.loads(replies[-1])["session"]


def with_contexts(lab: Lab, release: tuple[str, ...] = ("env",)) -> Cluster:
    """Return the cluster as that release's CLI reaches it, which keeps its contexts in the lab's folder."""
    return Cluster(lab, (*release, f"XDG_CONFIG_HOME={lab.folder / 'config'}"))


def pack(files: dict[str, Path]) -> bytes:
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w:gz") as archive:
        for name, path in sorted(files.items()):
            archive.add(path, name)
    return data.getvalue()


def use_features_of_0_1(cluster: Cluster) -> None:
    cluster.swarmpy("network", "create", "-d", "overlay", "--attachable", "back")
    cluster.create("web", "--replicas", "2", "--network", "back", "-p", "8080:80", "-e", "A=1")
    cluster.create("agent", "--mode", "global", "--constraint", "node.role==manager")
    cluster.docker("run", "-d", "--name", "standalone", "--network", "back", "registry:5000/sleeper")
    cluster.wait_running("web", 2)
    cluster.swarmpy("service", "update", "-q", "--env-add", "A=2", "web")
    cluster.swarmpy("node", "update", "--label-add", "rack=1", "m1")


def write_state(cluster: Cluster, version: str) -> None:
    if version in BACKUPS:
        cluster.swarmpy("backup", "--passphrase-file", "-", str(BACKUPS[version]), stdin=passphrase(version))
    cluster.kill("m1", "daemon")
    home = cluster.lab.node_dir(cluster.lab.node("m1")) / "swarmpy"
    files = {str(path.relative_to(home)): path for path in home.rglob("*") if path.is_file()}
    left_out = ("images/", "restic/")  # layers that hold the host's busybox, and a cache
    STATES[version].write_bytes(pack({name: files[name] for name in files if not name.startswith(left_out)}))


def write_other_files(cluster: Cluster, release: tuple[str, ...], version: str) -> None:
    """A manager's file of notifications has content only briefly, or while quorum is lost."""
    lab = cluster.lab
    labs.start(lab, lab.node("m1"), "daemon", wrapper=release)
    wait_until(lambda: not cluster.swarmpy("node", "promote", "w1", check=False).returncode, 60, "m1 leads")
    wait_until(lambda: cluster.nodes()["w1"]["ManagerStatus"] == "Reachable", 60, "w1 is a manager")
    time.sleep(5)  # until it votes
    cluster.kill("w1", "daemon")
    sent = lab.node_dir(lab.node("m1")) / "swarmpy/notifications.json"
    wait_until(lambda: sent.exists() and '"told":["' in sent.read_text(), 90, "the receiver is told")
    files = {
        "notifications.json": sent,
        "repository": lab.folder / "repository",
        "swarmpy/contexts.json": lab.folder / "config/swarmpy/contexts.json",
    }
    for name in ("m1", "w1"):
        files[f"{name}/{MARK}"] = lab.node_dir(lab.node(name)) / "docker/volumes/notes" / MARK
    if version in since("0.5.0"):
        files["wiki"] = lab.node_dir(lab.node("m1")) / "docker/volumes/wiki"
    OTHER_FILES[version].write_bytes(pack(files))
    listed = subprocess.check_output([*release, sys.executable, HERE / "interfaces.py"])
    (HERE / f"interfaces-{version}.txt").write_bytes(listed)


def wait_version(cluster, name, version):
    asked = "m2" if name == "m1" else "m1"
    shown = ["node", "inspect", name, "--format", "{{.Description.SwarmpyVersion}} {{.Status.State}}"]
    wait_until(
        lambda: cluster.swarmpy(*shown, node=asked, check=False).stdout == f"{version} ready\n", 60, name
    )


def upgrade_at_once(cluster):
    """Restart all daemons with this version, as a cluster before the previous release must."""
    names = cluster.workers + cluster.managers
    for name in names:
        cluster.kill(name, "daemon")
    for name in names:
        cluster.start(name, "daemon")
    listed = ("node", "ls", "--format", "{{.Status}} {{.SwarmpyVersion}}")
    expected = f"Ready {__version__}\n" * len(names)
    wait_until(lambda: cluster.swarmpy(*listed, check=False).stdout == expected, 60, "the nodes are back")


def main(version: str) -> None:
    options = {"workers": 1, "underlay": "wireguard"} if version in since("0.3.0") else {"workers": 0}
    with temporary_lab("release", managers=1, with_cluster=False, **options) as lab:
        release = check_out(lab.folder / "release", version)
        settings = lab.folder / "release/swarmpy/adapters/raft/settings.py"  # so that there is a snapshot too
        settings.write_text(
            settings.read_text().replace("snapshot_entries: int = 10_000", "snapshot_entries: int = 12")
        )
        form(lab, release)
        cluster = with_contexts(lab, release)
        with serving(webhook(cluster)) as hook, ExitStack() as servers:
            if version in since("0.3.0"):  # first, so that the snapshot has no image with busybox
                use_features_of_0_3(cluster, hook, version)
            if version in since("0.4.0"):
                flags = [f"--route=web={STORED_ROUTE}"] if version in since("0.6.0") else []
                servers.enter_context(followed.blog(cluster, *flags))
            if cluster.workers:
                cluster.swarmpy("node", "update", "--availability", "pause", "w1")
            if version in since("0.5.0"):
                use_features_of_0_5(cluster)
            use_features_of_0_1(cluster)
            if version != "0.1.0":
                use_features_of_0_2(cluster)
            if version in since("0.6.0"):
                use_features_of_0_6(cluster)
            if version in since("0.7.0"):
                use_features_of_0_7(cluster)
            write_state(cluster, version)
            if version in since("0.3.0"):
                write_other_files(cluster, release, version)


if __name__ == "__main__":
    main(sys.argv[1])
