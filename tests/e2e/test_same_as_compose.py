"""Hooks and dependencies: the same projects under Compose and, as a deployer, under swarmpy, on one Engine.

Each container appends what it does to a file of the node.
"""

import os
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
import yaml

from tests import docker_compose, engines
from tests.e2e.cluster import wait_until
from tests.e2e.outsider import Outsider
from tests.e2e.private_labs import new_lab
from tests.e2e.stacks import BUSYBOX, FAST

pytestmark = [
    pytest.mark.lab,
    pytest.mark.compose,
    pytest.mark.debian13,
    pytest.mark.full,
    pytest.mark.timeout(900),
]


def sh(script):
    return ["sh", "-c", script.replace("$", "$$").replace("say ", "echo >>/trace/log ")]


def server(name, before="true", **keys):
    script = f"trap 'say stop {name}; exit 0' TERM; {before}; say start {name}; sleep 3600 & wait"
    return {"command": sh(script), "deploy": dict(FAST), **keys}


def needs(name, condition, **fields):
    return {"depends_on": {name: {"condition": f"service_{condition}", **fields}}}


def checked(test, retries):
    return {"healthcheck": {"test": test, "interval": "1s", "retries": retries}}


def hook(script, **fields):
    return {"command": sh(script), **fields}


class Project:
    """One project under one tool. `act` returns whether the command succeeded, and the new events."""

    def __init__(self, cluster, folder, name, *, is_compose):
        self.cluster = cluster
        self.name = name
        self.file = folder / f"{name}.yaml"
        self.trace = folder / name
        self.trace.mkdir()
        self.log = self.trace / "log"
        self.log.touch()
        self.log.chmod(0o666)
        self.seen = 0
        self.user = None
        if not is_compose:
            token = cluster.swarmpy("user", "create", name, "--role=deployer", f"--stack={name}").stdout
            cluster.swarmpy("grant", "add", name, f"bind={self.trace}")
            (folder / f"{name}-home").mkdir()
            self.user = Outsider(cluster, folder / f"{name}-home", token.strip(), "m1")

    def compose(self, *words):
        variables = os.environ | {"DOCKER_HOST": self.cluster.socket("m1", "ENGINE_HOST")}
        command = [docker_compose.PROGRAM, "-p", self.name, "-f", self.file, *words]
        return subprocess.run(
            command, env=variables, capture_output=True, text=True, check=False, timeout=120
        )

    def write(self, services):
        common = {"image": BUSYBOX, "volumes": [f"{self.trace}:/trace"]}
        self.file.write_text(
            yaml.safe_dump({"services": {key: common | one for key, one in services.items()}})
        )

    def up(self, services, count):
        self.write(services)
        if self.user is None:
            return self.outcome(self.compose("up", "-d"), count)
        return self.outcome(self.swarmpy("stack", "deploy", "-q", "-c", str(self.file), self.name), count)

    def swarmpy(self, *words):
        return subprocess.run(
            self.user.command(*words), capture_output=True, text=True, check=False, timeout=180
        )

    def down(self, count):
        done = self.compose("down") if self.user is None else self.swarmpy("stack", "rm", self.name)
        return self.outcome(done, count)

    def outcome(self, done, count):
        print(self.name, done.returncode, done.stdout, done.stderr, flush=True)
        self.output = done.stdout + done.stderr
        return done.returncode == 0, self.events(count)

    def events(self, count):
        def new():
            return self.log.read_text().splitlines()[self.seen :]

        wait_until(lambda: len(new()) >= count, 60, f"{self.name} has {count} events")
        found = new()
        self.seen += len(found)
        return found


def hooks(project):
    after = [
        hook("sleep 1; say one $(id -u) $PWD $A $B", user="7", working_dir="/tmp", environment={"B": "b"}),
        hook("say two $(id -u)"),
    ]
    before = [hook("sleep 3; say three"), hook("say four")]
    app = server("app", post_start=after, pre_stop=before, environment={"A": "a"}, stop_grace_period="2s")
    started = ["start app", "one 7 /tmp a b", "two 0"]
    stopped = ["three", "four", "stop app"]
    client = server("client", **needs("app", "started"))
    assert project.up({"app": app, "client": client}, 4) == (True, [*started, "start client"])
    is_replaced, events = project.up({"app": app | {"hostname": "new"}, "client": client}, 4)
    assert is_replaced
    # Some versions of Compose skip `pre_stop` when they recreate a container.
    assert events == stopped + started or (project.user is None and events == ["stop app", *started])
    is_removed, events = project.down(4)
    assert (is_removed, [one for one in events if one != "stop client"]) == (True, stopped)


def failing_hook(project):
    """The deployment fails, no later hook runs, and the application runs in the end."""
    after = [hook("sleep 1; echo broken >&2; exit 3"), hook("say never")]
    assert project.up({"app": server("app")}, 1) == (True, ["start app"])
    is_deployed, events = project.up({"app": server("app", post_start=after)}, 2)
    assert (is_deployed, events[:2]) == (False, ["stop app", "start app"])
    if project.user:
        assert "post_start hook 1 exited with 3: broken" in project.output
        project.cluster.wait_running(f"{project.name}_app", 1, seconds=60)
    assert project.log.read_text().splitlines()[-1] == "start app"


def conditions(project):
    db = server("db", "sleep 2; (sleep 1; touch /ready) & true", **checked("test -e /ready", 30))
    services = {
        "db": db,
        "migrate": {"command": sh("sleep 1; say migrated"), **needs("db", "healthy")},
        "app": server("app", **needs("migrate", "completed_successfully")),
    }
    assert project.up(services, 3) == (True, ["start db", "migrated", "start app"])


def restart(project):
    services = {
        "db": server("db"),
        "app": server("app", "sleep 2", **needs("db", "started", restart=True)),
        "other": server("other", **needs("db", "started")),
    }
    project.up(services, 3)
    assert project.up(services, 0) == (True, [])
    is_deployed, events = project.up(services | {"db": server("db", hostname="new")}, 4)
    assert (is_deployed, sorted(events)) == (True, ["start app", "start db", "stop app", "stop db"])
    assert events[-1] == "start app"


def failed_dependency(project):
    services = {
        "job": {"command": sh("sleep 1; say failed; exit 1")},
        "strict": server("strict", **needs("job", "completed_successfully")),
    }
    assert project.up(services, 1) == (False, ["failed"])


def optional_dependency(project):
    """Only Compose calls the deployment a success although a service has failed."""
    services = {
        "job": {"command": sh("sleep 1; say failed; exit 1")},
        "absent": server("absent", profiles=["other"]),
        "app": server("app", **needs("job", "completed_successfully", required=False)),
    }
    services["app"]["depends_on"] |= needs("absent", "healthy", required=False)["depends_on"]
    assert project.up(services, 2) == (project.user is None, ["failed", "start app"])


def reaching_the_node(project):
    capabilities = "$(awk '/CapEff/ {print $2}' /proc/self/status)"  # bit 21 is SYS_ADMIN
    check = hook(f"sleep 1; [ $((0x{capabilities} >> 21 & 1)) = 1 ] && say capable", privileged=True)
    app = server("app", "[ $$ != 1 ] && say $(cat /proc/sys/kernel/domainname)", post_start=[check])
    services = {"app": app | {"pid": "host", "domainname": "a.test", "cpu_shares": 90}}
    if project.user:
        assert project.up(services, 0) == (False, [])
        assert "needs the grant privileged" in project.output
        project.cluster.swarmpy("grant", "add", project.name, "privileged")
    assert project.up(services, 3) == (True, ["a.test", "start app", "capable"])


TOOLS = ("swarmpy", "compose")
CASES = (hooks, failing_hook, conditions, restart, failed_dependency, optional_dependency, reaching_the_node)


@pytest.fixture(scope="module")
def outcomes(tmp_path_factory):
    """Run the cases a few at a time, as each of them mostly waits."""
    folder = tmp_path_factory.mktemp("projects")
    with new_lab("hooks", workers=0, engine_dir=engines.CACHE / engines.DEBIAN_13) as cluster:
        cluster.swarmpy("swarm", "update", "--api-port", "2376")

        def run(case, tool):
            name = f"{tool}-{case.__name__.replace('_', '-')}"
            case(Project(cluster, folder, name, is_compose=tool == "compose"))

        with ThreadPoolExecutor(3) as pool:
            return {(case, tool): pool.submit(run, case, tool) for tool in TOOLS for case in CASES}


@pytest.mark.parametrize("tool", TOOLS)
@pytest.mark.parametrize("case", CASES)
def test_both_tools_do_the_same(outcomes, case, tool):
    outcomes[case, tool].result()
