"""Projects run through `docker compose`, `stack deploy --build`, `stack follow` and a preview.

Their containers must have the same files and variables, except where a case says how they differ.
"""

import shutil
from contextlib import closing
from dataclasses import dataclass, field

import pytest

from swarmpy.features.git.plan import previews
from tests.e2e.cluster import WEB_1, wait_until
from tests.features.git.shared_lab import SharedLab, site
from tests.plugins.debian13 import ENGINE_DIR

__all__ = ["site"]

pytestmark = [
    pytest.mark.lab,
    pytest.mark.debian13,
    pytest.mark.ssh,
    pytest.mark.full,
    pytest.mark.timeout(900),
]

FACTS = r"""
env | grep -v '^HOSTNAME=' | sed 's/^/$/'
[ -d /app ] || exit 0
find /app ! -name .gitkeep | while read -r path; do
    if [ -L "$path" ]; then echo "$path=link to $(readlink "$path")"
    elif [ -f "$path" ]; then echo "$path=$(test -x "$path" && echo executable) $(md5sum <"$path")"
    elif touch "$path" 2>/dev/null; then echo "$path=writable"
    else echo "$path=read-only"
    fi
done
"""
FAST = "x-fast: &fast {stop_grace_period: 1s, deploy: {update_config: {monitor: 1s}}}"


@dataclass
class Case:
    name: str
    """Also that of the followed stack."""
    services: tuple[str, ...]
    committed: dict[str, str]
    variables: str = "UNUSED=1\n"
    uncommitted: dict[str, str] = field(default_factory=dict)
    """The env files that only the developer has."""
    links: dict[str, str] = field(default_factory=dict)
    hosts: tuple[str, ...] = ()
    when_followed: dict[str, str] = field(default_factory=dict)
    """The facts, by `SERVICE PATH` or `SERVICE $VARIABLE`, that differ from Compose's on purpose."""
    in_preview: dict[str, str] = field(default_factory=dict)


BUILDS = Case(
    "builds",
    ("web", "worker"),
    {
        "compose.yaml": f"""{FAST}
services:
  web:
    <<: *fast
    image: backend:latest
    build: {{context: ., target: final, args: [FLAVOUR], secrets: [token]}}
    env_file: [.env, {{path: config/web.env}}]
  worker: {{<<: *fast, image: "backend:latest", pull_policy: never, environment: {{ROLE: "${{FLAVOUR}}-worker"}}}}
secrets:
  token: {{environment: TOKEN}}
""",
        "Dockerfile": f"""FROM registry:5000/absent:1 AS unused
RUN false
FROM {WEB_1} AS dependencies
RUN --mount=type=bind,source=lock,target=/lock --mount=type=cache,target=/cache cp /lock /installed
FROM {WEB_1} AS final
ARG FLAVOUR
WORKDIR /app
COPY package*.json .
COPY --chmod=755 start .
COPY --from=dependencies /installed .
COPY <<'EOF' literal
$FLAVOUR
FROM is only text here
EOF
RUN --mount=type=secret,id=token <<EOF
md5sum </run/secrets/token >token.sum
echo "$FLAVOUR" >flavour
EOF
COPY source source
""",
        ".dockerignore": "source/*.log\n",
        "package.json": "{}\n",
        "package-lock.json": "[]\n",
        "lock": "pinned\n",
        "start": "#!/bin/sh\n",
        "source/main": "code\n",
        "source/debug.log": "ignored\n",
    },
    variables="FLAVOUR=plain\nTOKEN=only-for-builds\n",
    uncommitted={
        ".env": "FLAVOUR=plain\nTOKEN=only-for-builds\n",
        "config/web.env": "GREETING='costs $5 # each'\n",
    },
)
PATHS = Case(
    "paths",
    ("api", "web"),
    {
        "compose.yaml": f"""{FAST}
services:
  api:
    <<: *fast
    image: {WEB_1}
    x-routes: ["api.shop.test,tls=off"]
    env_file: .env
    environment: {{MODE: "${{SIGNUP:-open}}"}}
    volumes: ["./data:/app/data", "./storage:/app/storage", "./settings.ini:/app/settings.ini"]
  web:
    <<: *fast
    image: {WEB_1}
    x-routes: ["shop.test,tls=off"]
    environment: {{API: "http://api.shop.test/v1"}}
    volumes: ["./conf:/app/conf:ro", "./site:/app/site", "./run.sh:/app/run.sh:ro"]
""",
        ".env": 'SECRET_KEY=changethis\nSIGNUP=closed\nTITLE="My shop"\n',
        "storage/logs/.gitkeep": "",
        "settings.ini": "[a]\n",
        "run.sh": "#!/bin/sh\n",
        "conf/empty": "",
        "conf/deep/hook.sh": "#!/bin/sh\n",
        "site/index.html": "page\n",
    },
    variables="SECRET_KEY=the-real-one\n",
    links={"conf/current": "deep/hook.sh"},
    hosts=("shop.test", "api.shop.test"),
    when_followed={"api $SECRET_KEY": "the-real-one", "web /app/site": "read-only"},
    in_preview={"web $API": "http://next--api.paths.test/v1"},
)


@pytest.fixture(scope="module")
def shared_lab(tmp_path_factory):
    with closing(SharedLab(tmp_path_factory.mktemp("lab"), ENGINE_DIR)) as shared:
        yield shared


def facts(site, case, prefix):
    """Return the variables and files of the containers whose names begin with `prefix` and a service's."""
    found = {}
    for service in case.services:
        [(node, container)] = [
            (node, container)
            for node in ("m1", "w1")
            for container in site.cluster.engine(
                "ps", "-qf", f"name=^{prefix}{service}", node=node
            ).stdout.split()
        ]
        lines = site.cluster.engine("exec", container, "sh", "-c", FACTS, node=node).stdout.splitlines()
        found.update(f"{service} {line}".split("=", 1) for line in lines)
    return found


def write(folder, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
        (folder / name).chmod(0o755 if name.endswith(".sh") else 0o644)


def developers_copy(site, case, folder):
    shutil.copytree(site.project.work, folder, symlinks=True)
    write(folder, case.uncommitted)
    return str(folder / "compose.yaml")


def store_env_files(site, case, folder, *flags):
    for path in case.uncommitted.keys() - {".env"}:
        site.run("stack", "env", "set", *flags, "--path", path, "--env-file", str(folder / path), case.name)


@pytest.mark.parametrize("case", [BUILDS, PATHS], ids=lambda case: case.name)
def test_every_way_to_deploy_gives_the_same_containers(site, case, tmp_path, subtests):
    write(site.project.work, case.committed)
    for name, target in case.links.items():
        (site.project.work / name).symlink_to(target)
    commit = site.project.push("First")
    variables = tmp_path / "prod.env"
    variables.write_text(case.variables)
    env_file = ("--env-file", str(variables))

    compose = ("compose", "-p", "local", "-f", developers_copy(site, case, tmp_path / "local"), *env_file)
    site.cluster.engine(*compose, "up", "-d", "--build", node="m1", seconds=120)
    expected = facts(site, case, "local-")
    assert case.when_followed.keys() | case.in_preview.keys() | {"web /app"} <= expected.keys()
    site.cluster.engine(*compose, "down", node="m1")

    by_hand = f"hand-{case.name}"
    with subtests.test("stack deploy"):
        file = developers_copy(site, case, tmp_path / "hand")
        site.run("stack", "deploy", "--build", "-c", file, *env_file, by_hand)
        assert facts(site, case, f"{by_hand}_") == expected
    site.run("stack", "rm", by_hand)

    with subtests.test("stack follow"):
        for host in case.hosts:
            site.run("grant", "add", case.name, f"host={host}")
        site.follow(case.name, "--detach", *env_file)
        store_env_files(site, case, tmp_path / "local")
        site.ended(case.name, commit, "succeeded")
        assert facts(site, case, f"{case.name}_") == expected | case.when_followed

    with subtests.test("a preview"):
        flags = ("--preview-domain", f"{case.name}.test", "--preview-env-file", str(variables))
        site.run("stack", "follow", "--previews", "next", *flags, case.name)
        store_env_files(site, case, tmp_path / "local", "--previews")
        preview = previews.stack_name(case.name, "next")
        site.ended(preview, site.project.push("Next", branch="next"), "succeeded")
        assert facts(site, case, f"{preview}_") == expected | case.when_followed | case.in_preview
        if case.hosts:
            assert_preview_reaches_its_own_api(site, preview)


def assert_preview_reaches_its_own_api(site, preview):
    def run_in(service, *command):
        return site.cluster.swarmpy("exec", f"{preview}_{service}", *command).stdout

    own = f"host={run_in('api', 'hostname').strip()} "
    assert own in run_in("web", "wget", "-qO-", "http://paths_api/")
    page = ("-H", "Host: next--api.paths.test", f"http://{site.cluster.lab.node('m1').address}/")
    wait_until(lambda: own in site.curl(*page), 30, "the preview's second host answers")
