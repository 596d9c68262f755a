"""A release as install.sh builds it, with the pinned Python from conda-forge and the libraries from pip's index."""

import os
import shutil
import subprocess
import sys
from functools import partial
from http.server import SimpleHTTPRequestHandler
from pathlib import Path

import pytest

from swarmpy.host import wheel
from tests import offline, outside_https
from tests.conventions import ROOT
from tests.webhook import Webhook, serving

pytestmark = [pytest.mark.root, pytest.mark.slow, pytest.mark.full, pytest.mark.timeout(900)]
PREPARE = f"""source {ROOT}/deploy/install.sh
RELEASES=$1/releases PYTHON_SOURCE=$1/python-source source=$2
mount -t tmpfs tmpfs /run
install_packages() {{ :; }}
check_source; choose_python; prepare_release; unfinished=; remember_python_source; echo "$release"
"""
NO_CA_VARIABLES = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "PIP_CONFIG_FILE": os.devnull}


def prepare(opt: Path, source: Path, **variables: str) -> subprocess.CompletedProcess[str]:
    home = opt.with_name("home")
    home.mkdir(exist_ok=True)
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}
    command = ["unshare", "--mount", "bash", "-c", PREPARE, "test", opt, source]
    environment |= {"HOME": str(home), **variables}
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


@pytest.fixture(scope="module")
def package(tmp_path_factory) -> Path:
    path = tmp_path_factory.mktemp("wheel") / wheel.WHEEL_NAME
    path.write_bytes(wheel.build_wheel())
    return path


@pytest.fixture(scope="module")
def channel(tmp_path_factory) -> Path:
    folder = tmp_path_factory.mktemp("a channel")
    subprocess.run([sys.executable, offline.BOOTSTRAP, "download", folder], check=True)
    return folder


@pytest.fixture(scope="module")
def release(tmp_path_factory, package, channel) -> Path:
    done = prepare(tmp_path_factory.mktemp("machine") / "opt", package, PYTHON_CHANNEL=str(channel))
    assert done.returncode == 0, done.stdout + done.stderr
    return Path(done.stdout.splitlines()[-1])


def test_it_has_its_own_python_and_the_machine_remembers_the_channel(release, package, channel):
    opt = release.parents[1]
    code = "import swarmpy.daemon, sys; print(sys.base_prefix, *sys.version_info[:2])"
    assert (
        subprocess.check_output([release / "bin/python", "-Ic", code], text=True)
        == f"{release}/python 3 15\n"
    )
    assert {".cache", ".conda", ".rattler"}.isdisjoint(os.listdir(opt.with_name("home")))
    assert f"is in {release} already" in prepare(opt, package).stdout
    assert (opt / "python-source").read_text() == f"PYTHON_CHANNEL={channel}\n"


@pytest.mark.parametrize("key_usage", [True, False])
def test_every_client_follows_the_machines_ca_store(release, tmp_path, key_usage):
    store = tmp_path / "certs/ca-certificates.crt"
    store.parent.mkdir()
    public = Path("/etc/ssl/certs/ca-certificates.crt").read_text()
    store.write_text(public)
    script = f'mount --bind {store.parent} /etc/ssl/certs && exec {release}/bin/python -P -m tests.outside_https "$0"'
    (tmp_path / "tests").symlink_to(ROOT / "tests")
    variables = NO_CA_VARIABLES | {"PYTHONPATH": str(tmp_path)}
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with (
        outside_https.server(tmp_path, key_usage=key_usage) as url,
        subprocess.Popen(
            ["unshare", "--mount", "sh", "-c", script, url], env=variables, text=True, **pipes
        ) as clients,
    ):
        assert outside_https.accepting(clients) == ""
        store.write_text(public + (tmp_path / "ca.pem").read_text())
        assert outside_https.accepting(clients) == outside_https.CLIENTS
        store.write_text(public)
        assert outside_https.accepting(clients) == ""


def test_no_other_list_of_cas_is_left(release):
    lists = {path.resolve() for pattern in ("cacert.pem", "ssl/cert.pem") for path in release.rglob(pattern)}
    assert lists == {Path("/etc/ssl/certs/ca-certificates.crt").resolve()}


@pytest.mark.parametrize(("damage", "message"), [("remove", "cannot fetch"), ("append", "pinned hash")])
def test_a_failed_download_from_a_mirror_changes_nothing(tmp_path, package, channel, damage, message):
    shutil.copytree(channel, tmp_path / "mirror/conda-forge")
    [archive] = tmp_path.glob("mirror/*/*/openssl-*")
    if damage == "remove":
        archive.unlink()
    else:
        archive.write_bytes(archive.read_bytes() + b"\0")
    mirror = Webhook("127.0.0.1")
    mirror.RequestHandlerClass = partial(SimpleHTTPRequestHandler, directory=tmp_path / "mirror")
    with serving(mirror):
        done = prepare(
            tmp_path / "opt", package, PYTHON_CHANNEL=f"http://me:s3cret@{mirror.address}/conda-forge"
        )
    assert (done.returncode, done.stderr.endswith("Nothing was changed.\n")) == (1, True)
    assert message in done.stderr
    assert archive.name in done.stderr
    assert "s3cret" not in done.stdout + done.stderr
    assert not (tmp_path / "opt").exists()
