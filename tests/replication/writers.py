"""Clients that insert numbered rows through each node's published port, and remember which were confirmed."""

import itertools
import select
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

from tests import postgres
from tests.replication.cluster import Cluster, CommandError, Node, wait_for

PASSWORD = "secret"
_CLIENT_TIMEOUTS = (30, 2)
"""Seconds that each client waits for a reply. The first sees a write that a frozen primary confirms later.
The second reconnects soon, and so shows how long the database was away.
"""


class Writers:
    """Two clients for each node, on the control network, so a cut-off primary keeps its clients."""

    def __init__(self, cluster: Cluster) -> None:
        self.confirmed: dict[int, float] = {}
        """When each row was confirmed."""
        self._cluster = cluster
        self._numbers = itertools.count()
        self._stop = threading.Event()
        self._threads: list[threading.Thread] = []

    def start(self) -> None:
        wait_for(
            "PostgreSQL", lambda: self.query("CREATE TABLE IF NOT EXISTS rows (id int PRIMARY KEY); SELECT 1")
        )
        self._resume()

    def _resume(self) -> None:
        self._stop.clear()
        self._threads = [
            threading.Thread(target=self._write, args=client)
            for client in itertools.product(self._cluster.nodes, _CLIENT_TIMEOUTS)
        ]
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()

    @contextmanager
    def paused(self) -> Iterator[None]:
        self.stop()
        yield
        self._resume()

    def _command(self, program: str, node: Node) -> list[str]:
        settings = (
            f"PGPASSWORD={PASSWORD}",
            "PGCONNECT_TIMEOUT=5",
            "PGUSER=postgres",
            f"PGHOST={node.control}",
        )
        return [*self._cluster.enter, "env", *settings, f"{postgres.installation()}/bin/{program}"]

    def _write(self, node: Node, timeout: float) -> None:
        command = [*self._command("psql", node), "-XqAt", "-v", "ON_ERROR_STOP=1"]
        while not self._stop.wait(0.5):
            with subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, bufsize=0
            ) as psql:
                while not self._stop.wait(0.1) and self._insert(psql, timeout):
                    pass
                psql.kill()

    def _insert(self, psql: subprocess.Popen[bytes], timeout: float) -> bool:
        number = next(self._numbers)
        try:
            psql.stdin.write(b"INSERT INTO rows VALUES (%d) RETURNING id;\n" % number)
        except BrokenPipeError:
            return False
        if not select.select([psql.stdout], [], [], timeout)[0] or psql.stdout.readline() != b"%d\n" % number:
            return False
        self.confirmed[number] = time.monotonic()
        return True

    def _run(self, program: str, *arguments: str) -> str:
        """Skip a node that is cut off: its frozen database still answers reads, without the later rows."""
        problem = ""
        for node in self._cluster.running:
            if node.is_cut_off:
                continue
            try:
                done = subprocess.run(
                    [*self._command(program, node), *arguments],
                    capture_output=True,
                    text=True,
                    timeout=60,
                    check=False,
                )
            except subprocess.TimeoutExpired:
                continue
            if not done.returncode:
                return done.stdout
            problem = done.stdout + done.stderr
        raise CommandError(f"{program} fails on every node: {problem}")

    def query(self, statement: str) -> str:
        return self._run("psql", "-XqAt", "-c", statement)

    def wait_for_progress(self) -> None:
        count = len(self.confirmed) + 20
        wait_for("writes to be confirmed", lambda: len(self.confirmed) >= count)

    def longest_pause(self, since: float) -> float:
        times = [since, *sorted(at for at in self.confirmed.copy().values() if at > since), time.monotonic()]
        return max(later - earlier for earlier, later in itertools.pairwise(times))

    def check(self) -> None:
        """Assert that writes go on, that no confirmed row is lost, and that tables and indexes are intact."""
        self.wait_for_progress()
        confirmed = set(self.confirmed.copy())
        rows = wait_for("the rows", lambda: self.query("SELECT id FROM rows"))
        assert sorted(confirmed - set(map(int, rows.split()))) == []
        assert self._run("pg_amcheck", "--install-missing", "--heapallindexed", "postgres") == ""
