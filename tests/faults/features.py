"""The workload that runs beside each fault: a routed site, its database, users' tokens and snapshots."""

import http.client
import itertools
import math
import random
import socket
import ssl
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from datetime import datetime
from typing import Any

from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.client import tcp
from swarmpy.client.errors import CommandError
from swarmpy.lab import lab as labs
from swarmpy.lab import nodes
from swarmpy.lab.layout import CLIENT
from swarmpy.lab.load import LoadGenerator
from swarmpy.lab.processes import timeout_scale
from tests import postgres, restic_servers
from tests.e2e import database
from tests.e2e.cluster import wait_until
from tests.faults.harness import DATABASE, HOST, WAIT_TIMEOUT, Harness
from tests.faults.recorder import FAILURES

VOLUME = "app_data"
HTTPS_RATE = 5.0
"""Requests per second, each with a new TLS handshake."""
HTTPS_WORKERS = 25
"""Enough to keep up that rate while every request times out."""
PAGE = "/cgi-bin/rows"
PAGE_SCRIPT = r"""#!/bin/sh
startup='\0\0\0\27\0\3\0\0user\0postgres\0\0' query='Q\0\0\0\34select max(n) from rows\0' end='X\0\0\0\4'
printf "$startup$query$end" | nc -w 5 db 5432 | grep -q 'SELECT 1' || printf 'Status: 500 Error\r\n'
printf 'Content-Type: text/plain\r\n\r\n'
"""
"""Resolves `db` and queries it. It speaks PostgreSQL's protocol itself, since psql would take most of a core."""
SITE_COMMAND = ("sh", "-c", f'printf %s "$0" >/www{PAGE}; chmod +x /www{PAGE}; exec serve', PAGE_SCRIPT)
KEPT_TOKENS = 3
"""How many valid and how many revoked tokens are checked."""
USERS, SNAPSHOTS = "/swarmpy/v1/users", "/swarmpy/v1/snapshots"


class Feature:
    """One part of the workload. It counts what it has checked in `Harness.checked`."""

    def __init__(self, field: Harness) -> None:
        self.field = field

    @contextmanager
    def during(self, *, serves: bool) -> Iterator[None]:
        """Use the feature for the duration of a case. `serves` is that of the case."""
        yield

    def await_recovery(self) -> None:
        """Wait, while the clients still run, for an outage that outlasts the cluster's recovery."""

    def check(self) -> None:
        """Assert the feature's guarantees once the cluster has recovered."""
        raise NotImplementedError

    def on_client(self, work: Callable[..., Any], *args: Any) -> Any:
        """Call `work` in the network namespace of the lab's client machine."""
        client = nodes.require_running(self.field.lab, self.field.lab.node(CLIENT))
        return run_in_netns(f"/proc/{client.pid}/ns/net", work, *args)

    @contextmanager
    def running(self, client: Callable[[], None], stopped: threading.Event) -> Iterator[None]:
        """Run `client` on the client machine until the end of the block, which sets `stopped`."""
        with ThreadPoolExecutor(1) as pool:
            job = pool.submit(self.on_client, client)
            try:
                yield
            finally:
                stopped.set()
        job.result()


class HttpsLoad(LoadGenerator):
    """Requests for HOST over TLS. The certificate must be valid for it, and issued by the CA in `context`."""

    context: ssl.SSLContext
    path: str

    def _connect(self, target: str) -> http.client.HTTPConnection:
        connection = http.client.HTTPConnection(HOST)
        plain = socket.create_connection((target, 443), self._timeout)
        connection.sock = self.context.wrap_socket(plain, server_hostname=HOST)
        return connection

    def _send(self, connection: http.client.HTTPConnection) -> None:
        connection.request("GET", self.path, headers=self._headers)


class Route(Feature):
    """No request for the site's `path` fails in a case that `serves`, and all nodes serve after any."""

    def __init__(self, field: Harness, path: str) -> None:
        super().__init__(field)
        self.path = path
        root = ("swarm", "ca", "--internal")
        wait_until(lambda: field.cluster.swarmpy(*root, check=False).stdout, WAIT_TIMEOUT, "there is a CA")
        self.context = ssl.create_default_context(cadata=field.cluster.swarmpy(*root).stdout)

    def _load(self, *, rate: float = 0, requests: int = 0) -> HttpsLoad:
        targets = [self.field.lab.node(name).address for name in self.field.members]
        load = HttpsLoad(
            targets, timeout=5 * timeout_scale(), rate=rate, max_requests=requests, keep_alive=False
        )
        load.context, load.path = self.context, self.path
        return load

    @contextmanager
    def during(self, *, serves: bool) -> Iterator[None]:
        load = self._load(rate=HTTPS_RATE / timeout_scale())
        with ExitStack() as workers:
            for _ in range(HTTPS_WORKERS):
                workers.enter_context(self.running(load.run_worker, load.stopped))
            yield
        self.field.checked.update({"https": load.stats.sent, "https failed": load.stats.failed})
        if serves and load.stats.failed:
            self.field.problems.append(
                f"{load.stats.failed} HTTPS requests failed: {load.stats.failures[:3]}"
            )

    def await_recovery(self) -> None:
        self.check()

    def check(self) -> None:
        def served() -> bool:
            load = self._load(requests=len(self.field.members))
            self.on_client(load.run_worker)
            return not load.stats.failed

        wait_until(served, WAIT_TIMEOUT, "every node serves the route")


class Tokens(Feature):
    """No manager ever refuses a token that was acknowledged, or accepts one whose removal was."""

    def __init__(self, field: Harness) -> None:
        super().__init__(field)
        field.cluster.swarmpy("swarm", "update", "--api-port", str(tcp.DEFAULT_PORT))
        self.valid: list[dict[str, str]] = []
        self.revoked: list[dict[str, str]] = []
        self._numbers, self._rng = itertools.count(), random.Random(field.rng.random())
        while not self.revoked:
            self._replace_a_user()

    def _replace_a_user(self) -> None:
        """A creation is not retried, because only its first reply has the token."""
        recorder, user = self.field.recorder, {"Name": f"user-{next(self._numbers)}", "Role": "viewer"}
        with suppress(*FAILURES):
            status, said = recorder.ask(recorder.anyone(), "POST", USERS, user)
            assert status in (201, 502, 503), f"creating a user was refused with {status}: {said}"
            if status == 201:
                self.valid.append(said)
                self.field.checked["tokens"] += 1
        if len(self.valid) > KEPT_TOKENS:
            old = self.valid.pop(0)
            status, said = recorder.insist("DELETE", f"{USERS}/{old['ID']}", None, "", good=(204, 404))
            assert status in (204, 404), f"removing a user was refused with {status}: {said}"
            self.revoked = [*self.revoked, old][-KEPT_TOKENS:]
            self.field.checked["revocations"] += 1

    def _is_decided(self, user: dict[str, str], manager: str) -> bool:
        """Present a user's token to a manager. Return False if it could not say whether that is valid."""
        address = tcp.Address(self.field.lab.node(manager).address, tcp.DEFAULT_PORT)
        client = tcp.Managers((address,), user["Token"])
        try:
            with client.request("GET", "/_ping", {}, b"", 2 * timeout_scale()) as (connection, response):
                connection.close()
        except OSError, CommandError:
            return False
        if user in self.valid:
            assert response.status != 401, f"{manager} refuses the valid token of user {user['ID']}"
            return response.status == 200
        assert response.status != 200, f"{manager} accepts the revoked token of user {user['ID']}"
        return response.status in (401, 429)

    @contextmanager
    def during(self, *, serves: bool) -> Iterator[None]:
        def client() -> None:
            while not stopped.wait(0.5):
                self._replace_a_user()
                for user in (self.valid[-1], self.revoked[-1]):
                    self._is_decided(user, self._rng.choice(self.field.cluster.managers))

        with self.running(client, stopped := threading.Event()):
            yield

    def check(self) -> None:
        for user, manager in itertools.product(self.valid + self.revoked, self.field.cluster.managers):
            wait_until(
                lambda user=user, manager=manager: self.on_client(self._is_decided, user, manager),
                WAIT_TIMEOUT,
                f"{manager} checks tokens",
            )


class Database(Feature):
    """PostgreSQL with default settings has every acknowledged row, one server at a time, and one volume."""

    def __init__(self, field: Harness, cleanup: ExitStack) -> None:
        super().__init__(field)
        (directory := field.lab.folder / "database").mkdir()
        self.database, self._rows = database.Database(field.cluster, directory), 0
        self.database.deploy()
        trust = 'sed -i s/scram-sha-256/trust/ "$PGDATA/pg_hba.conf" && kill -HUP 1'  # for PAGE_SCRIPT
        field.cluster.swarmpy("exec", DATABASE, "sh", "-c", f"until pg_isready; do sleep 1; done; {trust}")
        cleanup.enter_context(self.database.start_client())
        cleanup.callback((directory / "stop").touch)
        self.home = field.cluster.tasks(DATABASE)[0]["Node"]
        self._damage: set[str] = set()
        """What earlier cases have reported already."""

    def _stored(self) -> set[str]:
        """Return the rows that a client reads, or none if it cannot connect."""
        address, psql = self.field.lab.node(self.home).address, postgres.installation() / "bin/psql"
        command = [str(psql), f"postgresql://postgres:secret@{address}", "-Atc", "select n from rows"]
        return set(labs.run_on_node(self.field.lab, CLIENT, command).stdout.split())

    def check(self) -> None:
        field, acknowledged = self.field, self.database.acknowledged
        before = len(acknowledged())
        wait_until(lambda: len(acknowledged()) > before, 2 * WAIT_TIMEOUT, "the database accepts rows")
        expected = acknowledged()
        wait_until(self._stored, WAIT_TIMEOUT, "the database answers")
        damage = {f"row {number} is missing" for number in expected - self._stored()}
        for name in field.others(self.home):  # a server there would have left a volume
            if field.engine(name, f"/volumes/{VOLUME}"):
                damage.add(f"{name} has a volume too")
        if new := sorted(damage - self._damage):
            field.problems.append(f"the database on {self.home} has {len(new)} problems: {new[:3]}")
        self._damage = damage
        found = field.engine(self.home, "/containers/json", volume=VOLUME)
        states = (field.engine(self.home, f"/containers/{item['Id']}/json") for item in found)
        runs = sorted(
            _run_of(item["State"]) for item in states if item and item["State"]["Status"] != "created"
        )
        for (_, ended), (started, _) in itertools.pairwise(runs):
            assert ended <= started, f"two servers ran at once: {runs}"
        field.checked["rows"] += len(expected) - self._rows
        field.checked["database faults"] += self.home in field.struck
        self._rows = len(expected)


def _run_of(state: dict[str, Any]) -> tuple[float, float]:
    """Return when a container started and ended."""
    started, ended = (datetime.fromisoformat(state[key]).timestamp() for key in ("StartedAt", "FinishedAt"))
    return started, math.inf if state["Running"] else ended


class Snapshots(Feature):
    """Snapshots run back to back. A fault may fail one, but leaves nothing frozen and fails no later one."""

    def __init__(self, field: Harness) -> None:
        super().__init__(field)
        (password := field.lab.folder / "password").write_text(restic_servers.PASSWORD)
        flags = (f"--repo={field.lab.folder}/repository", f"--password-file={password}")
        field.cluster.swarmpy("snapshot", "configure", *flags, "--schedule=none", seconds=200)
        self._numbers, self._latest = itertools.count(), ""

    def _start(self) -> None:
        request = f"snapshot-{next(self._numbers)}"
        status, said = self.field.recorder.insist("POST", SNAPSHOTS, None, request, good=(202,))
        assert status == 202, f"a snapshot was refused with {status}: {said}"
        self._latest = f"{SNAPSHOTS}/{said['id']}"

    def _has_ended(self) -> bool:
        return self.field.get(self._latest)["state"] not in ("queued", "running")

    def _finish(self) -> dict[str, Any]:
        wait_until(self._has_ended, 3 * WAIT_TIMEOUT, "the snapshot ends")
        return self.field.get(self._latest)

    def _count(self) -> None:
        self.field.checked["snapshots"] += 1
        self.field.checked["complete snapshots"] += self._finish()["state"] == "complete"

    @contextmanager
    def during(self, *, serves: bool) -> Iterator[None]:
        def client() -> None:
            while not stopped.wait(0.5):
                if self._has_ended():
                    self._count()
                    self._start()

        self._start()
        with self.running(client, stopped := threading.Event()):
            self.field.nap(0, 5)  # so that faults hit each phase of a snapshot
            yield

    def check(self) -> None:
        def is_frozen() -> bool:
            return any(field.engine(name, "/containers/json", status="paused") for name in field.members)

        field = self.field
        self._count()
        wait_until(lambda: not is_frozen(), 15, "no container is frozen")  # the next snapshot would thaw it
        self._start()
        last = self._finish()
        assert (last["state"], last["stored"]) == ("complete", 1), f"the snapshot after the fault: {last}"
        assert not is_frozen(), "a container is frozen after a complete snapshot"


@contextmanager
def workload(field: Harness, *, data: bool, snapshots: bool) -> Iterator[list[Feature]]:
    """Set up the services and features, and wait for them. `data` adds the database, which `snapshots` need."""
    with ExitStack() as cleanup:
        if data:
            database = Database(field, cleanup)
            field.prepare(("--network", "app_default"), SITE_COMMAND)
            features = [database, Route(field, PAGE), Tokens(field)]
        else:
            field.prepare()
            features = [Route(field, "/"), Tokens(field)]
        for feature in features:
            feature.check()
        yield [*features, Snapshots(field)] if data and snapshots else features
