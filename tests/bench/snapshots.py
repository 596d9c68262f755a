"""`swarmpy snapshot create` of PostgreSQL under writes: the freeze, and its time beside plain restic's.

python -m tests.bench.snapshots [--megabytes 1000] [--rounds 3] [--write]        (as root)
"""

from __future__ import annotations

import argparse
import os
import subprocess
import tempfile
import time
from pathlib import Path

from swarmpy.cli.format.human import parse_timestamp
from swarmpy.client.api import Client
from tests import postgres
from tests.bench.results import OURS, Samples, table
from tests.bench_lab import temporary_lab
from tests.e2e.cluster import Cluster, wait_until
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
    cluster.create("db", *flags, image=postgres.push(cluster), command=SETTINGS)
    cluster.wait_running("db", 1)
    (container,) = cluster.container_ids("db", "m1")
    ready = ("exec", container, "pg_isready", "-h", "127.0.0.1")
    wait_until(lambda: not cluster.engine(*ready, node="m1", check=False).returncode, 120, "it is ready")
    sql(cluster, container, FILL.format(rows=rows))
    cluster.engine("exec", "-d", container, "sh", "-c", f"{WRITER} | psql -qU postgres", node="m1")
    return container


def sql(cluster: Cluster, container: str, text: str) -> None:
    cluster.engine("exec", container, "psql", "-U", "postgres", "-c", text, node="m1", seconds=600)


def snapshot(cluster: Cluster) -> tuple[float, float]:
    """Return the seconds until the snapshot was complete, and those for which the database was frozen."""
    key = cluster.swarmpy("snapshot", "create", "--quiet", seconds=600).stdout.strip()
    result = Client(cluster.socket("m1", "SWARMPY_HOST")).get(f"/swarmpy/v1/snapshots/{key}")
    seconds = parse_timestamp(result["ended_at"]) - parse_timestamp(result["started_at"])
    return seconds, result["volumes"][0]["frozen_for"] / 1e9


def restic(directory: Path, *args: str | Path) -> float:
    options = (
        f"--repo={directory}/plain",
        f"--password-file={directory}/password",
        f"--cache-dir={directory}/cache",
    )
    started = time.monotonic()
    done = subprocess.run(["restic", "--quiet", *options, *args], check=False)
    assert done.returncode in (0, 3), "3 means that a file vanished"
    return time.monotonic() - started


def measure(cluster: Cluster, directory: Path, rows: int, rounds: int) -> Samples:
    samples, container = Samples(), start_database(cluster, rows)
    data = cluster.lab.node_dir(cluster.lab.node("m1")) / "docker/volumes/db/_data"
    (directory / "password").write_text("bench")
    restic(directory, "init")
    flags = (f"--repo={directory}/ours", f"--password-file={directory}/password", "--schedule=none")
    cluster.swarmpy("snapshot", "configure", "--force", *flags, seconds=300)
    for number in range(rounds + 1):
        case = "1% of the pages changed" if number else "first snapshot"
        if number:
            sql(cluster, container, CHANGE.format(first=number * 7, rows=rows))
        samples.add(f"{case}: time (s)", PLAIN, restic(directory, "backup", data))
        seconds, frozen = snapshot(cluster)
        samples.add(f"{case}: time (s)", OURS, seconds)
        samples.add(f"{case}: frozen (s)", OURS, frozen)
    samples.add("size of the volume (MB)", OURS, sum(path.stat().st_size for path in data.rglob("*")) / 1e6)
    return samples


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench.snapshots", description=__doc__.splitlines()[0]
    )
    parser.add_argument("--megabytes", type=int, default=1000)
    parser.add_argument("--rounds", type=int, default=3)
    add_write_option(parser)
    options = parser.parse_args()
    with (
        Report("tests.bench.snapshots", write=options.write) as report,
        temporary_lab(f"snapshots-{os.getpid()}", managers=1, workers=0) as lab,
        tempfile.TemporaryDirectory() as directory,
    ):
        samples = measure(
            Cluster(lab), Path(directory), options.megabytes * ROWS_PER_MEGABYTE, options.rounds
        )
        report.add(*table(samples.figures, PLAIN))


if __name__ == "__main__":
    main()
