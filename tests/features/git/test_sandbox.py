"""Real git, a real SSH server on the loopback, and commits that try to read the manager's files."""

import base64
import io
import json
import socket
import subprocess
import tarfile

import pytest
from msgspec.structs import replace

from swarmpy.features.git.adapter.repositories import GitRepositories
from swarmpy.features.git.port import LoadOptions
from swarmpy.model.errors import Unavailable
from swarmpy.model.objects import GitRepository
from tests.features.git.server import Project

pytestmark = [pytest.mark.root, pytest.mark.ssh, pytest.mark.slow]

MARKER = "only-the-manager-knows"
WEB = "services:\n  web:\n    image: web\n"
BUILT = "services: {web: {build: .}}"
POINTER = f"version https://git-lfs.github.com/spec/v1\next-0-zip sha256:{'b' * 64}\noid sha256:{'a' * 64}\nsize 12\n"
GIT = GitRepositories()


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    project = Project(tmp_path_factory.mktemp("git"))
    key = project.folder / "key"
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key], check=True)
    project.authorized_keys.write_text(key.with_suffix(".pub").read_text())
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    with project.served("127.0.0.1", port) as url:
        yield project, GitRepository(url=url, private_key=key.read_text())


@pytest.fixture
def project(server):
    server[0].git("rm", "-rqf", "--ignore-unmatch", ".")
    return server[0]


@pytest.fixture
def load(server, project):
    async def load(files, **options):
        commit = project.push("A subject", files)
        async with GIT.check_out(server[1], commit, LoadOptions(stack="shop", **options)) as checkout:
            return checkout.project

    return load


async def test_lists_branches_and_pins_the_host_key(server, project):
    repository = server[1]
    commit = project.push("First")
    project.push("Other", branch="--upload-pack=x/é")
    listing = await GIT.list_branches(repository, with_default=True)
    assert (listing.error, listing.default_branch, listing.heads["main"]) == ("", "main", commit)
    assert (await GIT.list_branches(repository)).heads == listing.heads
    assert "--upload-pack=x/é" in listing.heads
    assert (project.folder / "host_key.pub").read_text().startswith(listing.host_key)
    other = " ".join((project.folder / "key.pub").read_text().split()[:2])
    assert "not the pinned one" in (await GIT.list_branches(replace(repository, host_key=other))).error


async def test_only_an_answer_of_the_server_is_a_denial(server, monkeypatch):
    project, repository = server
    unknown_key = (project.folder / "host_key").read_text()
    assert (await GIT.list_branches(replace(repository, private_key=unknown_key))).denied
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))
        elsewhere = replace(repository, url=f"ssh://git@127.0.0.1:{silent.getsockname()[1]}/shop.git")
        refused = await GIT.list_branches(elsewhere)
        silent.listen()
        monkeypatch.setattr("swarmpy.features.git.adapter.repositories.LIST_TIMEOUT", 1.0)
        late = await GIT.list_branches(elsewhere)
    assert ("refused" in refused.error, "did not finish" in late.error) == (True, True)
    assert (refused.denied, late.denied) == (False, False)


async def test_a_commit_that_is_gone_is_tried_again(server):
    with pytest.raises(Unavailable, match="cannot fetch"):
        async with GIT.check_out(server[1], "1" * 40, LoadOptions(stack="shop")):
            pass


async def test_an_earlier_commit_is_found_although_the_server_offers_only_tips(server, project):
    commit = project.push("Earlier", {"compose.yaml": WEB})
    for _ in range(12):
        project.git("commit", "-q", "--allow-empty", "-m", "Between")
    project.push("Newest", {"compose.yaml": "broken"})
    options = LoadOptions(stack="shop", branch="main")
    async with GIT.check_out(server[1], commit, options) as checkout:
        assert (checkout.project.subject, checkout.project.error) == ("Earlier", "")
    with pytest.raises(Unavailable, match="not among the last"):
        async with GIT.check_out(server[1], "1" * 40, options):
            pass


async def test_tags_are_listed_on_request_and_an_annotated_one_can_be_fetched(server, project):
    commit = project.push("Tagged", {"compose.yaml": WEB}, branch="gone")
    project.git("tag", "-a", "-m", "Release", "v2")
    project.git("push", "-q", str(project.origin), "v2")
    light = project.push("Later", branch="gone")
    project.git("push", "-q", str(project.origin), "HEAD:refs/tags/v3")
    project.delete("gone")
    assert (await GIT.list_branches(server[1])).tags == {}
    assert (await GIT.list_branches(server[1], with_tags=True)).tags == {"v2": commit, "v3": light}
    async with GIT.check_out(server[1], commit, LoadOptions(stack="shop", branch="v*")) as checkout:
        assert (checkout.project.subject, checkout.project.error) == ("Tagged", "")


async def test_loads_a_project(load):
    labels = "{io.swarmpy.schedule: '0 3 * * *', io.swarmpy.schedule-timezone: Asia/Tokyo}"
    compose = (
        f"{WEB}    environment: [A, B=$B]\n    x-routes: ['a.test,port=80,allow=10.0.0.0/8']\n"
        f"    cpus: 0.5\n    ports: ['127.0.0.1:80:80']\n    volumes: ['./a.conf:/a.conf:ro']\n"
        f"  job:\n    image: web\n    deploy: {{mode: replicated-job, labels: {labels}}}\n"
    )
    found = await load({"compose.yaml": compose, "a.conf": "text", ".env": "B=ignored"}, variables={"A": "é"})
    assert (found.error, found.author, found.subject) == ("", "Test Author", "A subject")
    assert found.request["Services"][1]["TaskTemplate"]["ContainerSpec"]["Env"] == ["A=é", "B="]
    assert base64.b64decode(found.request["Binds"]["/checkout/a.conf"]["Data"]) == b"text"


async def test_describes_relative_sources(load):
    compose = f"{WEB}    volumes: ['./site:/a', '../beside:/b', '/srv:/c', './.env:/.env']\n"
    found = await load({"compose.yaml": compose, "site/é": "text", ".env": "A=old"}, variables={"A": "new"})
    binds = found.request["Binds"]
    assert [bind.get("RepositoryPath") for bind in binds.values()] == ["site", "../beside", None, ".env"]
    assert [(one["Path"], one["UID"]) for one in binds["/checkout/site"]["Entries"]] == [("", 0), ("é", 0)]
    assert any(".env is mounted as it is committed" in text for text in found.warnings)


@pytest.mark.parametrize("way", ["absolute", "relative", "link", "directory link"])
@pytest.mark.parametrize("key", ["include", "secret"])
async def test_no_path_leads_to_a_file_of_the_manager(load, project, tmp_path, way, key):
    outside = tmp_path / "outside.yaml"
    outside.write_text(f"services: {{{MARKER}: {{image: web}}}}\n")
    (project.work / "link").symlink_to(outside)
    (project.work / "folder").symlink_to(tmp_path)
    path = {
        "absolute": outside,
        "relative": f"../../..{outside}",
        "link": "link",
        "directory link": "folder/outside.yaml",
    }[way]
    use = (
        f"include: [{path}]\n{WEB}"
        if key == "include"
        else f"{WEB}    secrets: [s]\nsecrets: {{s: {{file: {path}}}}}\n"
    )
    missing = "is not committed" if (key, way) == ("secret", "directory link") else "No such file"
    assert missing in (await load({"compose.yaml": use})).error


@pytest.mark.parametrize(
    "path", ["/keys/id", "/proc/self/environ", "/etc/hosts", "/usr/bin/env", "/git/config"]
)
async def test_the_loader_does_not_see_what_git_saw(load, path):
    assert "No such file" in (await load({"compose.yaml": f"{WEB}    env_file: {path}\n"})).error


async def test_no_variable_of_the_manager_is_set(load, monkeypatch):
    monkeypatch.setenv("OF_MANAGER", MARKER)
    found = await load({"compose.yaml": f"{WEB}    environment: [A=$OF_MANAGER, B=$PYTHONPATH, C=$PATH]\n"})
    assert found.request["Services"][0]["TaskTemplate"]["ContainerSpec"]["Env"] == ["A=", "B=", "C="]


async def test_git_says_which_folders_it_ignores(load):
    text = WEB + "    volumes: [./uploads:/a, ./code:/b]\n"
    files = {"compose.yaml": text, "uploads/.htaccess": "x", "code/a": "x"}
    for rules, expected in (("", []), ("uploads/*\n!.htaccess", ["uploads"])):
        binds = (await load(files | {".gitignore": rules})).request["Binds"].values()
        assert [bind["RepositoryPath"] for bind in binds if bind["IsIgnored"]] == expected


def add_placeholders(project):
    """Add the submodule `vendor/sub`, and `media/logo.png` as Git LFS stores it with an extension."""
    commit = project.push("Base", {"media/logo.png": POINTER, "Dockerfile": "FROM web"})
    (project.work / "vendor/sub").mkdir(parents=True, exist_ok=True)
    project.git("update-index", "--add", "--cacheinfo", f"160000,{commit},vendor/sub")


async def test_a_context_has_links_as_links_and_nothing_that_is_ignored(server, project, tmp_path):
    (tmp_path / "secret").write_text(MARKER)
    (project.work / "link").symlink_to(tmp_path / "secret")
    add_placeholders(project)
    files = {"compose.yaml": BUILT, ".dockerignore": "compose.yaml\nvendor\nmedia/*.png"}
    async with GIT.check_out(server[1], project.push("Links", files), LoadOptions(stack="shop")) as checkout:
        assert checkout.project.error == ""
        data = b"".join([part async for part in checkout.context(0)])
    with tarfile.open(fileobj=io.BytesIO(data)) as tar:
        assert tar.getnames() == ["Dockerfile", "link", "media"]
    assert MARKER.encode() not in data


@pytest.mark.parametrize(
    ("compose", "ignored", "expected"),
    [
        (BUILT, "media", "vendor/sub is a submodule"),
        (BUILT, "*\n!vendor/sub/lib", "vendor/sub is a submodule"),
        ("services: {web: {build: vendor/sub}}", "", "vendor/sub is a submodule"),
        (f"{WEB}include: [vendor/sub/compose.yaml]", "", "submodules are not checked out"),
        (BUILT, "vendor", "media/logo.png is a Git LFS file"),
        (f"{WEB}    configs: [a]\nconfigs: {{a: {{file: media/logo.png}}}}", "", "is a Git LFS file"),
        (f"{WEB}    volumes: ['./media/logo.png:/logo.png:ro']", "", "is a Git LFS file"),
    ],
)
async def test_nothing_is_deployed_without_its_content(load, project, compose, ignored, expected):
    add_placeholders(project)
    assert expected in (await load({"compose.yaml": compose, ".dockerignore": ignored})).error


async def test_an_env_file_that_is_not_committed_gets_advice(load):
    found = await load({"compose.yaml": f"{WEB}    env_file: .env\n"}, variables={"A": "1"})
    assert found.error == ""
    assert "swarmpy stack env set --env-file FILE --no-deploy shop" in (await load({})).error


@pytest.mark.parametrize(
    "option",
    [
        {"network": "host"},
        {"entitlements": ["network.host"]},
        {"ssh": "default"},
        {"cache_from": ["type=local,src=/"]},
    ],
    ids=lambda option: next(iter(option)),
)
async def test_refuses_builds_that_reach_the_node(load, option):
    compose = json.dumps({"services": {"web": {"build": {"context": ".", **option}}}})
    assert "cannot build with" in (await load({"compose.yaml": compose, "Dockerfile": "FROM web"})).error


@pytest.mark.parametrize(
    "text",
    [
        "volumes: {a: {external: true}}",
        "networks: {default: {name: shop_default}}",
        "    x-swarmpy-name: shop_web",
    ],
)
async def test_a_preview_names_nothing(load, text):
    assert "shares nothing" in (await load({"compose.yaml": WEB + text}, is_preview=True)).error


async def test_a_preview_runs_its_own_images_by_whatever_name_production_knows_them(load):
    compose = """services:
      web: {build: {context: ., tags: [app]}, image: acme/app}
      worker: {image: acme/app}
      tagged: {image: app}
      base: {build: .}
      cron: {image: live-base}
    """
    found = await load({"compose.yaml": compose, "Dockerfile": "FROM web"}, is_preview=True, parent="live")
    assert {section.names for section in found.sections} == {
        ("shop-web", "app", "acme/app:latest"),
        ("shop-base", "live-base:latest"),
    }
    images = [spec["TaskTemplate"]["ContainerSpec"]["Image"] for spec in found.request["Services"]]
    assert images == ["shop-base"] * 2 + ["shop-web"] * 3


@pytest.mark.full
async def test_a_small_commit_cannot_expand_without_limit(server, project):
    entry = f"100644 blob {project.git('hash-object', '-w', '/dev/null')}"
    for _ in range(3):  # 343,000 files
        listing = "".join(f"{entry}\t{number}\n" for number in range(70))
        tree = subprocess.check_output(["git", "mktree"], cwd=project.work, input=listing, text=True).strip()
        entry = f"040000 tree {tree}"
    commit = project.git("commit-tree", "-m", "Many files", tree)
    project.git("push", "-q", str(project.origin), f"{commit}:refs/heads/many")
    async with GIT.check_out(server[1], commit, LoadOptions(stack="shop")) as checkout:
        assert "make it smaller" in checkout.project.error


async def test_a_previews_file_can_name_each_of_its_hosts(load):
    compose = f"{WEB}    x-routes: [shop.test, api.shop.test]\n    environment: [SWARMPY_PREVIEW_HOST_API]\n"
    own = {"SWARMPY_PREVIEW_HOST": "cart.preview.test"}
    found = await load({"compose.yaml": compose}, is_preview=True, provided=own)
    container = found.request["Services"][0]["TaskTemplate"]["ContainerSpec"]
    assert container["Env"] == ["SWARMPY_PREVIEW_HOST_API=cart--api.preview.test"]
