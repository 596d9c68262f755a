"""Real git-lfs in the jail, with servers on the loopback."""

import base64
import io
import socket
import ssl
import subprocess
import sys
import tarfile

import pytest

from swarmpy.features.git.adapter.repositories import GitRepositories
from swarmpy.features.git.port import LoadOptions
from swarmpy.model.errors import Unavailable
from swarmpy.model.objects import GitRepository
from tests.features.git.lfs_server import TOKEN, LfsServer, pointer
from tests.features.git.server import Project

pytestmark = [pytest.mark.root, pytest.mark.ssh, pytest.mark.lfs, pytest.mark.slow]

LOGO = bytes(range(256)) * 20
BUILT = {"compose.yaml": "services: {web: {build: .}}", "Dockerfile": "FROM web\nCOPY . /www"}
CHECK_OUT = """
import asyncio, sys
from swarmpy.features.git.adapter.repositories import GitRepositories
from swarmpy.features.git.port import LoadOptions
from swarmpy.model.objects import GitRepository
async def main(url, token, commit):
    async with GitRepositories().check_out(GitRepository(url=url, token=token), commit, LoadOptions(stack="s")) as one:
        print("loaded", one.project.error, one.project.lfs_files)
asyncio.run(main(*sys.argv[1:]))
"""


@pytest.fixture
def project(tmp_path):
    return Project(tmp_path / "git")


@pytest.fixture
def lfs(project):
    with LfsServer().serving() as server:
        project.lfs_login.write_text(server.login())
        yield server


@pytest.fixture
def check_out(project):
    """Commit files, and check them out over SSH."""
    key = project.folder / "key"
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key], check=True)
    project.authorized_keys.write_text(key.with_suffix(".pub").read_text())
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    with project.served("127.0.0.1", port) as url:
        repository = GitRepository(url=url, private_key=key.read_text())
        options = LoadOptions(stack="shop")
        yield lambda files: GitRepositories().check_out(repository, project.push("Files", files), options)


async def test_the_files_in_use_are_fetched_from_the_repositorys_server(project, lfs, check_out):
    compose = """
services:
  web: {build: app, configs: [a], volumes: ["./site:/site:ro"]}
configs: {a: {file: config.bin}}
"""
    (project.work / "app").mkdir()
    (project.work / "app/tool").touch(0o755)
    with LfsServer().serving() as other:
        files = {
            "compose.yaml": compose,
            ".lfsconfig": f"[lfs]\nurl = {other.url}\nfetchexclude = *\n",
            "app/Dockerfile": BUILT["Dockerfile"],
            "app/.dockerignore": "data",
            "app/data/huge": pointer("1" * 64, 1 << 40),
            "app/a, [é]*.png": lfs.store(LOGO),
            "app/tool": lfs.store(LOGO),
            "config.bin": lfs.store(b"a config"),
            "site/deep/page": lfs.store(b"a page"),
            "unused": pointer("2" * 64, 5),
        }
        async with check_out(files) as checkout:
            archive = b"".join([part async for part in checkout.context(0)])
    assert (checkout.project.error, other.requests) == ("", [])
    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        for name, mode in (("a, [é]*.png", 0o644), ("tool", 0o755)):
            assert (tar.extractfile(name).read(), tar.getmember(name).mode) == (LOGO, mode)
    request = checkout.project.request
    assert base64.b64encode(b"a config").decode() in str(request)
    assert base64.b64encode(b"a page").decode() in str(request["Binds"]["/checkout/site"])


@pytest.mark.parametrize("content", [None, b"other"], ids=["never pushed", "damaged"])
async def test_nothing_is_deployed_without_the_right_content(lfs, check_out, content):
    if content:
        lfs.objects["1" * 64] = content
    with pytest.raises(Unavailable, match="its Git LFS files are not available"):
        async with check_out(BUILT | {"logo.png": pointer("1" * 64, 5)}):
            pass


async def test_too_much_is_refused_before_it_is_asked_for(lfs, check_out):
    async with check_out(BUILT | {"video": pointer("1" * 64, 1 << 40)}) as checkout:
        assert ("in .dockerignore" in checkout.project.error, lfs.requests) == (True, [])


@pytest.mark.parametrize("demands_login", [False, True])
def test_the_token_goes_to_no_other_server(tmp_path, project, demands_login):
    (trusted := tmp_path / "certs").mkdir()
    certificate, key = trusted / "ca-certificates.crt", tmp_path / "key"
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=git"
    names = ("-addext", "subjectAltName=IP:127.0.0.1")
    subprocess.run(
        [*request.split(), *names, "-keyout", key, "-out", certificate], check=True, capture_output=True
    )
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certificate, key)
    with LfsServer(origin=project.origin, tls=tls).serving() as forge, LfsServer(tls=tls).serving() as store:
        forge.link, store.objects, store.demands_login = store.url, forge.objects, demands_login
        commit = project.push("Logo", BUILT | {"logo.png": forge.store(LOGO)})
        trusting = (
            "unshare",
            "--mount",
            "sh",
            "-c",
            f'mount --bind {trusted} /etc/ssl/certs && exec "$@"',
            "sh",
        )
        command = [*trusting, sys.executable, "-c", CHECK_OUT, f"{forge.url}/shop.git", TOKEN, commit]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.stdout == ("" if demands_login else "loaded  {}\n"), done.stderr
    assert {login for _, login in store.requests} == {None}
    assert TOKEN not in done.stderr
