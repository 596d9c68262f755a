"""Built-in snapshots of PostgreSQL under writes, beside plain restic, and the time that they add to a release.

python -m tests.bench.snapshots [--megabytes 300 3000] [--rounds 2] [--write]        (as root)
"""

import argparse
import os
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import cycle, islice
from pathlib import Path

from swarmpy.client.api import Client
from swarmpy.lab import nodes
from swarmpy.model.labels import NAMESPACE_LABEL
from tests import postgres
from tests.bench.results import OURS, Samples, table
from tests.bench_lab import temporary_lab
from tests.e2e.cluster import WEB_1, WEB_2, Cluster, wait_until
from tests.report import Report, add_write_option

PLAIN, ROWS_PER_MEGABYTE = "plain restic", 850
FILL = """
CREATE UNLOGGED TABLE filler AS SELECT string_agg(md5(n::text), '') AS text FROM generate_series(1, 30000) n;
CREATE TABLE item (id int, version int, body text);
ALTER TABLE item ALTER body SET STORAGE PLAIN;
DO $$ DECLARE pool bytea := (SELECT convert_to(text, 'UTF8') FROM filler); BEGIN
  INSERT INTO item SELECT n, 0, md5(n::text) || encode(substr(pool, n * 37 % 900000 + 1, 1000), 'escape')
  FROM generate_series(1, {rows}) n;
END $$;
CREATE INDEX ON item (id);
"""
CHANGE = "UPDATE item SET version = version + 1 WHERE id IN (SELECT generate_series({first}, {rows}, 700)); CHECKPOINT"
"""A page has seven rows, so this changes every hundredth page."""
WRITER = "while :; do echo 'UPDATE item SET version = version + 1 WHERE id = '$((RANDOM * 20))';'; sleep 0.02; done"
SETTINGS = ("-c", "wal_level=minimal", "-c", "max_wal_senders=0", "-c", "max_wal_size=128MB")


def start_database(cluster: Cluster, rows: int) -> str:
    """Fill a database, start a client that keeps writing to it, and return its container's ID."""
    flags = ("--mount", f"src=db,dst={postgres.DATA}", "-e", "POSTGRES_PASSWORD=bench")
    cluster.create(
        "db",
        *flags,
        "--constraint=node.hostname==m1",
        f"--label={NAMESPACE_LABEL}=shop",
        image=postgres.push(cluster),
        command=SETTINGS,
    )
    cluster.wait_running("db", 1)
    (container,) = cluster.container_ids("db", "m1")
    ready = ("exec", container, "pg_isready", "-h", "127.0.0.1")
    wait_until(lambda: not cluster.engine(*ready, node="m1", check=False).returncode, 120, "it is ready")
    sql(cluster, container, FILL.format(rows=rows))
    cluster.engine("exec", "-d", container, "sh", "-c", f"{WRITER} | psql -qU postgres", node="m1")
    return container


def sql(cluster: Cluster, container: str, text: str) -> None:
    cluster.engine("exec", container, "psql", "-U", "postgres", "-c", text, node="m1", seconds=600)


def daemons_cpu_seconds(cluster: Cluster) -> float:
    """Return the CPU time of the lab's daemons and of their ended children."""
    daemons = (nodes.find_program(cluster.lab, node, "daemon") for node in cluster.lab.members)
    lines = (Path(f"/proc/{process.pid}/stat").read_text() for process in daemons)
    ticks = sum(int(ticks) for line in lines for ticks in line.rpartition(")")[2].split()[11:15])
    return ticks / os.sysconf("SC_CLK_TCK")


def cpu_seconds(cluster: Cluster) -> float:
    """Add the CPU time of this process's ended children, such as plain restic."""
    return daemons_cpu_seconds(cluster) + os.times().children_user + os.times().children_system


def restic(directory: Path, *args: str | Path) -> None:
    options = (
        f"--repo={directory}/plain",
        f"--password-file={directory}/password",
        f"--cache-dir={directory}/cache",
    )
    done = subprocess.run(["restic", "--quiet", *options, *args], check=False)
    assert done.returncode in (0, 3), "3 means that a file vanished"


def release(cluster: Cluster, api: Client, service: str, image: str) -> tuple[float, bool]:
    """Return the seconds until a new image is accepted, and whether that went without its snapshot."""

    def is_idle() -> bool:
        time.sleep(2)
        runs = api.get("/swarmpy/v1/snapshots")["snapshots"]
        return not any(run["state"] in ("queued", "running") or run["retention"] == "pending" for run in runs)

    wait_until(is_idle, 300, "the last snapshot is stored")
    started = time.monotonic()
    done = cluster.swarmpy("service", "update", "--detach", "--image", image, service, seconds=90)
    return time.monotonic() - started, "no snapshot" in done.stdout + done.stderr


def measure(cluster: Cluster, directory: Path, samples: Samples, megabytes: int, rounds: int) -> None:
    @contextmanager
    def timed(case: str, who: str) -> Iterator[None]:
        started, used = time.monotonic(), cpu_seconds(cluster)
        yield
        samples.add(f"{case}: time (s)", who, time.monotonic() - started)
        samples.add(f"{case}: CPU (s)", who, cpu_seconds(cluster) - used)

    rows, size = megabytes * ROWS_PER_MEGABYTE, f"{megabytes:,} MB"
    api = Client(cluster.socket("m1", "SWARMPY_HOST"))
    cluster.swarmpy("snapshot", "configure", "--schedule=none")
    for stack in ("shop", "blog"):
        cluster.create(f"{stack}_web", f"--label={NAMESPACE_LABEL}={stack}")
    container = start_database(cluster, rows)
    data = cluster.lab.node_dir(cluster.lab.node("m1")) / "docker/volumes/db/_data"
    (directory / "password").write_text("bench")
    restic(directory, "init")
    for number in range(rounds + 1):
        case = f"{size}, {'1% of the pages changed' if number else 'first snapshot'}"
        if number:
            sql(cluster, container, CHANGE.format(first=number * 7, rows=rows))
        with timed(case, PLAIN):
            restic(directory, "backup", data)
        with timed(case, OURS):
            key = cluster.swarmpy("snapshot", "create", "--quiet", seconds=600).stdout.strip()
        (volume,) = api.get(f"/swarmpy/v1/snapshots/{key}")["volumes"]
        samples.add(f"{case}: frozen (s)", OURS, volume["frozen_for"] / 1e9)
    for image in islice(cycle((WEB_2, WEB_1)), rounds):
        without_data, _ = release(cluster, api, "blog_web", image)
        seconds, has_failed = release(cluster, api, "shop_web", image)
        outcome = ", whose snapshot failed" if has_failed else ""
        samples.add(f"{size}: added to a release{outcome} (s)", OURS, seconds - without_data)


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench.snapshots", description=__doc__.splitlines()[0]
    )
    parser.add_argument("--megabytes", type=int, nargs="+", default=[300, 3000])
    parser.add_argument("--rounds", type=int, default=2)
    add_write_option(parser)
    options = parser.parse_args()
    samples = Samples()
    with Report("tests.bench.snapshots", write=options.write) as report:
        for megabytes in options.megabytes:
            with (
                temporary_lab(f"snapshots-{os.getpid()}", managers=1, workers=2) as lab,
                tempfile.TemporaryDirectory() as directory,
            ):
                measure(Cluster(lab), Path(directory), samples, megabytes, options.rounds)
        report.add(*table(samples.figures, PLAIN))


if __name__ == "__main__":
    main()
