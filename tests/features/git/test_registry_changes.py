"""What a commit does when a tag has been rebuilt, or when its registry limits pulls."""

import re

import pytest

from swarmpy.features.git.plan import status
from swarmpy.features.git.port import TagLookup
from swarmpy.model.commands import RemoveService
from swarmpy.model.errors import Unavailable
from swarmpy.ports import RateLimitError
from swarmpy.sim.fakes.git import SimGit
from tests.features.git.commits import commits

__all__ = ["commits"]

OLD, NEW = (f"sha256:{digit * 64}" for digit in "12")
DATA = 'volumes: ["data:/data"]'
NO_CHECKPOINT = 'deploy: {labels: {io.swarmpy.checkpoint: "false"}}'


class Registry:
    """Has one digest for every tag."""

    digest = OLD
    is_down = is_limited = lacks_manifests = False

    async def look_up(self, _name, _auth):
        return TagLookup(error="no answer", is_down=True) if self.is_down else TagLookup(self.digest)

    async def describe(self, reference, _auth):
        if self.is_limited:
            raise RateLimitError("toomanyrequests")
        if self.is_down or self.lacks_manifests:
            return None
        return reference.partition("@")[2] or self.digest, [{"os": "linux"}]


@pytest.fixture
def registry(monkeypatch):
    found = Registry()
    monkeypatch.setattr(SimGit, "look_up", found.look_up)
    monkeypatch.setattr(SimGit, "describe", found.describe)
    return found


def project(db=DATA, image="postgres:17", other=""):
    return f'services:\n  db: {{image: "{image}", {db}}}\n  {other}\nvolumes: {{data: {{}}}}\n'


def digest(commits, name="s_db"):
    return commits.state.service_named(name).view.task_template.container.image.partition("@")[2]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (project(), OLD),
        (project('volumes: ["/data"]'), OLD),
        (project('volumes: ["./data:/data"]'), OLD),
        (project(other='reader: {image: "app:1", volumes: ["data:/data:ro"]}'), OLD),
        (project(other='web: {image: "app:1", x-routes: ["shop.test,port=80"]}'), OLD),
        (project("pull_policy: missing"), OLD),
        (project("pull_policy: if_not_present"), OLD),
        (project(image="postgres"), OLD),
        (project("pull_policy: missing", image="postgres:latest"), OLD),
        (project("", image="postgres"), NEW),
        (project(""), NEW),
        (project('volumes: ["data:/data:ro"]'), NEW),
        (project(f"{DATA}, pull_policy: always"), NEW),
        (project(f'{DATA}, x-routes: ["shop.test,port=80"], {NO_CHECKPOINT}'), NEW),
        (project(other=f'writer: {{image: "app:1", {DATA}}}'), OLD),
        (project(image="wiki:1", other=f'writer: {{image: "app:1", {DATA}}}'), NEW),
        (project(image="wiki"), OLD),
        (project(other='web: {image: "postgres:17", x-routes: ["shop.test,port=80"]}'), NEW),
    ],
)
def test_who_keeps_its_digest(commits, registry, text, expected):
    commits.grant("host=shop.test")
    commits.push(text)
    before = commits.running(commits.state.service_named("s_db").id)
    registry.digest = NEW
    output = commits.push(text + "# changed\n")
    assert digest(commits) == expected
    assert ("now has a newer one" in output) == (expected == OLD)
    assert (commits.running(before[0].service_id)[0].id == before[0].id) == (expected == OLD)


@pytest.mark.parametrize("keys", [DATA, 'volumes: ["/data"]'])
def test_a_database_that_is_removed_and_comes_back_keeps_its_digest(commits, registry, keys):
    commits.push(project(keys))
    commits.submit(RemoveService(service=commits.state.service_named("s_db").id))
    commits.settle()
    registry.digest = NEW
    assert "now has a newer one" in commits.push(project(keys) + "# changed\n")
    assert digest(commits) == OLD


ROUTED = 'x-routes: ["shop.test,port=80"]'


@pytest.mark.parametrize(
    ("sidecar", "server", "keys", "expected"),
    [
        ("sidecar:${VERSION:-1}", "server:${VERSION:-1}", ROUTED, [NEW, NEW]),
        ("a.test:5000/sidecar:v${VERSION:-1}-cuda", "a.test:5000/server:v${VERSION:-1}", ROUTED, [NEW, NEW]),
        ("sidecar:${VERSION:-1}", "server:${VERSION:-1}", "pull_policy: always", [NEW, NEW]),
        ("sidecar:${VERSION:-1}", "server:${VERSION:-1}", "", [OLD, OLD]),
        ("sidecar:${VERSION:-1}", "server:${VERSION:-1}", f"{ROUTED}, pull_policy: missing", [OLD, OLD]),
        ("acme/postgres:${VERSION:-1}", "server:${VERSION:-1}", ROUTED, [OLD, OLD]),
        ("app", "app:latest", "", [OLD, OLD]),
        ("app", "app:latest", ROUTED, [NEW, NEW]),
        ("sidecar:${OTHER:-1}", "server:${VERSION:-1}", ROUTED, [OLD, NEW]),
        ("${REGISTRY:-a.test}/sidecar:1", "${REGISTRY:-a.test}/server:1", ROUTED, [OLD, NEW]),
        ("a.test:${PORT:-5000}/sidecar", "a.test:${PORT:-5000}/server", ROUTED, [OLD, NEW]),
    ],
)
def test_services_with_one_tag_or_variable_stay_or_move_together(
    commits, registry, sidecar, server, keys, expected
):
    text = project(image=sidecar, other=f'web: {{image: "{server}", {keys}}}')
    commits.grant("host=shop.test")
    commits.push(text)
    registry.digest = NEW
    commits.push(text + "# changed\n")
    assert [digest(commits), digest(commits, "s_web")] == expected


@pytest.mark.parametrize(("routed", "image"), [("db", "wiki:1"), ("web", "sidecar:${VERSION:-1}")])
def test_a_route_from_a_flag_counts_like_one_in_the_file(commits, registry, routed, image):
    server = 'web: {image: "server:${VERSION:-1}"}'
    text = project(f"{DATA}, {NO_CHECKPOINT}", image, server)
    commits.follow(f"{routed}=shop.test,port=80")
    commits.push(text)
    registry.digest = NEW
    commits.push(text + "# changed\n")
    assert [digest(commits), digest(commits, "s_web")] == [NEW, NEW]


def test_the_advice_takes_the_newer_image_and_so_does_another_tag(commits, registry):
    commits.push(project())
    assert "newer" not in commits.push()
    registry.digest = NEW
    [advised] = re.findall(r"commit `image: (\S+)`", commits.push())
    commits.push(project(image=advised))
    assert digest(commits) == NEW
    registry.digest = OLD
    commits.push(project(image="postgres:17.2"))
    assert digest(commits) == OLD


@pytest.mark.parametrize(("keys", "expected"), [(DATA, NEW), ("pull_policy: missing", OLD)])
def test_images_follows_every_tag_but_those_with_a_pull_policy(commits, registry, keys, expected):
    commits.push(project(keys))
    commits.push()
    commits.follow(images=True)
    assert status.watched_images(commits.state, commits.state.follows["s"]) == {"postgres:17": OLD}
    registry.digest = NEW
    commits.push()
    assert digest(commits) == expected
    assert OLD not in status.watched_images(commits.state, commits.state.follows["s"]).values()


@pytest.mark.parametrize("text", [project(), project("", image=f"postgres:17@{OLD}")])
def test_a_commit_needs_no_registry_for_an_image_that_stays(commits, registry, text):
    commits.push(text)
    registry.is_down = True
    assert "is up to date" in commits.push()


def test_a_rate_limit_delays_only_a_commit_that_needs_a_pull(commits, registry):
    registry.is_limited = True
    with pytest.raises(Unavailable, match="rate limit"):
        commits.push(project(""))
    registry.is_limited = False
    commits.push()
    registry.is_limited = True
    output = commits.push()
    assert "is up to date" in output
    assert "Warning: cannot look up" not in output
    registry.digest = NEW
    for image in ("postgres:17", f"postgres:17@{NEW}"):
        with pytest.raises(Unavailable, match="rate limit"):
            commits.push(project("", image=image))
    assert "is up to date" in commits.push(project("pull_policy: missing"))


def test_a_new_service_gets_the_digest_that_head_gave(commits, registry):
    registry.lacks_manifests = True
    assert "no manifest" not in commits.push(project())
    assert digest(commits) == OLD


def test_a_commit_fetches_no_manifest_that_has_not_changed(commits, registry, monkeypatch):
    commits.push(project(""))
    fetched = []

    async def describe(_self, reference, auth):
        fetched.append(reference)
        return await registry.describe(reference, auth)

    monkeypatch.setattr(SimGit, "describe", describe)
    commits.push(project("") + "# changed\n")
    assert (fetched, digest(commits)) == ([], OLD)
    registry.digest = NEW
    commits.push(project("") + "# changed again\n")
    assert (len(fetched), digest(commits)) == (1, NEW)
