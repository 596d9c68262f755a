"""An application on a cluster: its working copy, the commands that release it, and the verdict on its requests."""

import json
import re
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from tests import postgres
from tests.applications import base_images, client
from tests.applications.catalog import Application, Edit
from tests.applications.client import Exchange
from tests.e2e.cluster import Cluster, wait_until

STACK = "notebook"
"""A name of its own, because a shared cluster keeps the volumes of earlier tests."""
WEB = f"{STACK}_web"

_BUILD_PROGRESS = re.compile(r"Step \d| ---> |Removing intermediate|Successfully ")
_TASK_FORMAT = "{{.Name}} {{.ID}} {{.Node}} {{.DesiredState}} {{.CurrentState}} {{.Error}}"


@dataclass(frozen=True)
class Restart:
    """A database's task was replaced between these times."""

    service: str
    since: float
    until: float

    def explains(self, exchange: Exchange) -> bool:
        overlaps = exchange.started <= self.until and self.since <= exchange.started + exchange.seconds
        return overlaps and exchange.status == 503 and exchange.unavailable == self.service


@dataclass
class Step:
    """What happened during one step."""

    name: str
    exchanges: list[Exchange] = field(default_factory=list)
    bad_releases: set[str] = field(default_factory=set)
    restarts: list[Restart] = field(default_factory=list)

    def is_bad_release_error(self, exchange: Exchange) -> bool:
        is_own_error = exchange.status == 500 and exchange.release in self.bad_releases
        return is_own_error or self._is_withdrawn_asset(exchange)

    def _is_withdrawn_asset(self, script: Exchange) -> bool:
        """Return whether a bad release's page asked for its script at a node that had dropped that release."""
        if not (script.failed and script.status == 200 and script.page_release in self.bad_releases):
            return False
        later = (one for one in self.exchanges if one.node == script.node and one.started >= script.started)
        return all(one.release != script.page_release for one in later)

    def is_database_error(self, exchange: Exchange) -> bool:
        return any(restart.explains(exchange) for restart in self.restarts)

    def failures(self) -> list[Exchange]:
        """Return the failed requests that neither a bad release nor a restarting database accounts for."""
        failed = [one for one in self.exchanges if one.failed]
        return [
            one for one in failed if not self.is_bad_release_error(one) and not self.is_database_error(one)
        ]

    def __str__(self) -> str:
        return (
            f"{self.name}: {len(self.exchanges)} requests, {len(self.failures())} failed, "
            f"{sum(map(self.is_bad_release_error, self.exchanges))} errors of a bad release, "
            f"{sum(map(self.is_database_error, self.exchanges))} of a restarting database, "
            f"longest wait {max((one.seconds for one in self.exchanges), default=0):.1f} s"
        )


class Deployment:
    is_atomic = False
    """Whether every failed release is rolled back."""

    def __init__(self, cluster: Cluster, application: Application, project: Path) -> None:
        self.cluster = cluster
        self.application = application
        self.project = project
        self.good_releases = ["first"]
        """The last one must serve."""
        self.last_release_failed = False
        self.schema = 1
        self.steps: list[Step] = []
        self.client: client.Client
        self._releases = 1

    # -------------------------------------------------- commands

    def swarmpy(self, *args: str, status: int = 0) -> str:
        """Run a command, check its exit status, and return all its output."""
        _log(f"$ swarmpy {' '.join(args)}")
        result = self.cluster.swarmpy(*args, check=False, seconds=400)
        output = result.stdout + result.stderr
        shown = [line for line in output.splitlines() if not _BUILD_PROGRESS.match(line)]
        _log("\n".join([f"exit status {result.returncode}", *shown]))
        if result.returncode != status:
            pytest.fail(f"swarmpy {' '.join(args)} exited with {result.returncode}")
        return output

    def deploy(self, *flags: str, status: int = 0) -> str:
        file = str(self.project / "compose.yaml")
        return self.swarmpy("stack", "deploy", "--build", *flags, "-c", file, STACK, status=status)

    def edit(self, *edits: Edit) -> None:
        for edit in edits:
            edit.apply(self.project)

    @contextmanager
    def edited(self, *edits: Edit) -> Iterator[None]:
        """Edit the project within the block only."""
        originals = {self.project / edit.file: (self.project / edit.file).read_text() for edit in edits}
        self.edit(*edits)
        try:
            yield
        finally:
            for path, text in originals.items():
                path.write_text(text)

    def release_good(self) -> str:
        """Deploy the project as a new release, which must serve when the command ends."""
        name = self._name_release()
        output = self.deploy()
        self.good_releases.append(name)
        self.last_release_failed = False
        self.assert_serves()
        return output

    def release_bad(self, edit: Edit, *flags: str) -> str:
        """Deploy a release with a fault, for which the command must fail."""
        self.steps[-1].bad_releases.add(self._name_release())
        self.last_release_failed = True
        with self.edited(edit):
            return self.deploy(*flags, status=1)

    def _name_release(self) -> str:
        self._releases += 1
        name = f"{self.steps[-1].name}-{self._releases}"
        (self.project / "RELEASE").write_text(name)
        return name

    def tasks(self, service: str = "web") -> dict[str, str]:
        """Return the nodes of a service's running tasks, by task ID."""
        return {task["ID"]: task["Node"] for task in self.cluster.tasks(f"{STACK}_{service}")}

    # -------------------------------------------------- checks

    @contextmanager
    def step(self, name: str) -> Iterator[Step]:
        """Within the block no request may fail, and afterwards the whole application must work."""
        step = Step(name)
        self.steps.append(step)
        _log(f"step {name}")
        try:
            yield step
            self._wait_until_working()
        finally:
            self.collect()
            _log("\n".join(map(str, [step, *_first_and_last(step.failures())])))
            _log(self.cluster.swarmpy("stack", "ps", "--no-trunc", "--format", _TASK_FORMAT, STACK).stdout)
            for failure in step.failures()[:3]:
                self._show_logs(failure)
        if step.failures():
            pytest.fail(str(step))

    def _show_logs(self, failure: Exchange) -> None:
        """Print which task got a failed request, and what the application logged at the time."""
        start, end = failure.started - 2, failure.started + failure.seconds + 2
        window = ("--since", f"{start:.0f}", "--until", f"{end:.0f}", "--tail", "40")
        path = failure.request.split()[-1]
        for command in (("route", "logs", "--grep", path), ("service", "logs", "-t", f"{STACK}_web")):
            done = self.cluster.swarmpy(*command[:2], *window, *command[2:], check=False)
            _log(done.stdout + done.stderr)

    @contextmanager
    def databases_may_restart(self) -> Iterator[None]:
        """Allow errors for a database whose task is replaced within the block, until a write succeeds again."""
        since = time.time()
        before = {service: self.tasks(service) for service in self.application.databases}
        yield
        self._wait_for_write()
        replaced = [service for service, tasks in before.items() if self.tasks(service) != tasks]
        self.steps[-1].restarts += [Restart(service, since, time.time()) for service in replaced]

    def collect(self) -> list[Exchange]:
        """Add the requests so far to the current step, and return the new ones."""
        exchanges = self.client.collect()
        self.steps[-1].exchanges += exchanges
        return exchanges

    def assert_serves(self) -> None:
        """From this moment, only the last good release answers, on every node."""
        since = time.time()
        answers = self.client.get("/")
        self.steps[-1].exchanges += answers
        time.sleep(1)
        answers += [one for one in self.collect() if one.started > since and not one.request.endswith(".js")]
        if others := [str(one) for one in answers if one.release != self.good_releases[-1]]:
            pytest.fail("\n".join([f"only {self.good_releases[-1]} should answer:", *others[:8]]))

    def assert_nothing_lost(self) -> None:
        notes = self.client.read_back()
        _log(f"read back {len(notes)} acknowledged writes")
        assert notes
        assert [str(one) for one in notes if one.failed or one.release != self.good_releases[-1]] == []

    def _wait_for_write(self) -> str:
        """Return the key of a note that is written from now on."""
        written: list[Exchange] = []

        def is_acknowledged() -> bool:
            written.extend(one for one in self.collect() if one.status == 201)
            return bool(written)

        self.collect()
        wait_until(is_acknowledged, 60, "a write is acknowledged")
        return written[-1].request.rpartition("/")[2]

    def _wait_until_working(self) -> None:
        """A write succeeds, the schema is the expected one, and the worker processes the write."""
        key = self._wait_for_write()
        for answer in self.client.get("/"):
            assert not answer.failed, str(answer)
            assert json.loads(answer.body) == {"schema": self.schema}
        if self.application.has_worker:
            page, preview = f"/previews/{key}", client.text_of(key).upper()
            wait_until(
                lambda: all(one.body == preview for one in self.client.get(page)),
                60,
                "the worker made a preview",
            )


@contextmanager
def deployed(cluster: Cluster, application: Application, directory: Path) -> Iterator[Deployment]:
    """Deploy a copy of the project, and run the client from the moment that the command has succeeded."""
    deployment = Deployment(cluster, application, directory / application.name)
    application.copy_to(deployment.project)
    provide_images(cluster, application, directory)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("POSTGRES_PASSWORD", "choose-one")
        assert f"https://{client.HOST}" in deployment.deploy()
        ca_file = directory / "ca.pem"
        ca_file.write_text(cluster.swarmpy("swarm", "ca", "--internal").stdout)
        with client.running(cluster.lab, ca_file, application.live) as deployment.client:
            with deployment.step("first"):
                deployment.assert_serves()
            yield deployment


def provide_images(cluster: Cluster, application: Application, directory: Path) -> None:
    """Give the manager the base images, and the lab's mirror of Docker Hub the databases."""
    for base in application.bases:
        cluster.engine("load", "-i", str(base.archive), node="m1", seconds=120)
    archives = {}
    if "redis" in application.databases:
        archives[base_images.REDIS.reference] = base_images.REDIS.archive
    if "db" in application.databases:
        archives["postgres:15"] = directory / "postgres.tar"
        archives["postgres:15"].write_bytes(postgres.archive("postgres:15"))
    for reference, archive in archives.items():
        mirrored = f"registry:5000/library/{reference}"
        cluster.engine("load", "-i", str(archive), node="m1", seconds=120)
        cluster.engine("tag", reference, mirrored, node="m1")
        cluster.engine("push", "-q", mirrored, node="m1", seconds=120)


def _first_and_last(exchanges: list[Exchange]) -> list[Exchange]:
    return exchanges if len(exchanges) <= 12 else exchanges[:8] + exchanges[-4:]


def _log(text: str) -> None:
    print(time.strftime("%T", time.gmtime()), text, flush=True)
