"""One manager and two workers go from the last release to this version by one command, and are rebooted by one. Then
their database gets a replicated volume, and its machine loses power.

Run by `make test-vagrant`; the cases build on each other.
"""

import itertools
import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

from swarmpy import __version__
from tests import postgres
from tests.upgrade.release import COMMITS, LATEST
from tests.vagrant.box import ROOT
from tests.vagrant.lab import BARE, HEARTBEAT_SECONDS, VagrantLab, until

pytestmark = pytest.mark.timeout(7200)
POSTGRES = "postgres:local"
NODES = "sudo swarmpy node ls --format '{{.SwarmpyVersion}} {{.Status}} {{.Availability}}'"
SQL = "sudo swarmpy exec db psql -U postgres -qAtc"
PASSWORD = "example"
ROLES = ("primary", "secondary")


@pytest.fixture(scope="module")
def machines(lab: VagrantLab, tmp_path_factory: pytest.TempPathFactory) -> Iterator[VagrantLab]:
    folder = tmp_path_factory.mktemp("old")
    subprocess.run(["git", "archive", "-o", folder / "old.tar", COMMITS[LATEST]], cwd=ROOT, check=True)
    lab.up_bare_machines()
    for name in BARE:
        lab.upload(name, folder / "old.tar")

    def install(name: str) -> None:
        lab.follow(name, "mkdir old && tar -C old -xf old.tar && sudo old/deploy/install.sh")

    with ThreadPoolExecutor() as pool:
        list(pool.map(install, BARE))
    lab.ssh("b1", "sudo usermod -aG docker vagrant")
    heartbeat = f"--dispatcher-heartbeat {HEARTBEAT_SECONDS}s"
    lab.ssh("b1", f"sudo swarmpy init --advertise-addr {BARE['b1']} {heartbeat}")
    token = lab.ssh("b1", "sudo swarmpy join-token -q worker")
    for name in ("b2", "b3"):
        lab.ssh(name, f"sudo swarmpy join --token {token} {BARE['b1']}:2377", check=False)
    until(lambda: lab.ssh("b1", NODES).splitlines() == [f"{LATEST} Ready Active"] * 3, f"{LATEST} is Ready")
    start_database(lab, folder / "postgres.tar")
    yield lab
    lab.vagrant("destroy", "--force")


def start_database(lab: VagrantLab, archive: Path) -> None:
    archive.write_bytes(postgres.archive(POSTGRES))
    lab.upload("b1", archive)
    lab.follow("b1", f"sudo docker load -qi {archive.name} && sudo swarmpy image push {POSTGRES}")
    flags = (
        f"-e POSTGRES_PASSWORD={PASSWORD} --mount source=data,target={postgres.DATA} --stop-grace-period 2m "
        "--constraint node.role==worker --publish 5432:5432"
    )
    lab.follow("b1", f"sudo swarmpy service create -q --name db {flags} {POSTGRES}")
    create = f"{SQL} 'CREATE TABLE rows AS SELECT 42 AS n; SELECT n FROM rows'"
    until(lambda: lab.ssh("b1", create, check=False) == "42", "the row is stored", 900)


def take_all(lab: VagrantLab, command: str, *flags: str) -> None:
    addresses = (f"ssh://{name}" for name in BARE)
    lab.swarmpy("-H", "ssh://b1", "node", command, "--allow-downtime", "--timeout=30m", *flags, *addresses)
    assert lab.ssh("b1", NODES).splitlines() == [f"{__version__} Ready Active"] * 3
    until(lambda: lab.ssh("b1", f"{SQL} 'SELECT n FROM rows'", check=False) == "42", "the row is there")


def on_each(lab: VagrantLab, command: str) -> list[str]:
    return [lab.ssh(name, command) for name in BARE]


def test_upgrade_restarts_no_container(machines: VagrantLab) -> None:
    started = "sudo docker ps -q | xargs -r sudo docker inspect -f '{{.Id}} {{.State.StartedAt}}'"
    before = on_each(machines, started)
    take_all(machines, "upgrade")
    assert on_each(machines, started) == before


def test_reboot_loses_no_row(machines: VagrantLab) -> None:
    boot_id = "cat /proc/sys/kernel/random/boot_id"
    before = on_each(machines, boot_id)
    take_all(machines, "reboot", "--if-required", "--run", "touch /run/reboot-required")
    assert set(on_each(machines, boot_id)).isdisjoint(before)


def query(statement: str) -> str | None:
    """Ask through the manager's published port. Returns None if the database did not confirm it."""
    url = f"postgresql://postgres:{PASSWORD}@{BARE['b1']}/postgres?connect_timeout=20"
    psql = [postgres.installation() / "bin/psql", "-qAtc", statement, url]
    done = subprocess.run(["timeout", "60", *psql], capture_output=True, text=True, check=False)
    return None if done.returncode else done.stdout


@contextmanager
def writing() -> Iterator[list[int]]:
    """Insert numbered rows, and yield the growing list of those that were confirmed."""
    confirmed: list[int] = []
    stop = threading.Event()

    def write() -> None:
        for number in itertools.count(100):
            if query(f"INSERT INTO rows VALUES ({number})") is not None:
                confirmed.append(number)
            if stop.wait(0.5):
                return

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            yield confirmed
        finally:
            stop.set()
            writer.result()


def await_more(confirmed: list[int]) -> None:
    goal = len(confirmed) + 20
    until(lambda: len(confirmed) >= goal, "more rows are confirmed", 900)


def current_copies(lab: VagrantLab) -> dict[str, str]:
    """Return the node of each role."""
    rows = lab.ssh("b1", "sudo swarmpy volume ls", check=False).splitlines()
    return {role: row.split()[1] for row in rows for role in ROLES if f"{role}, current" in row}


def test_database_fails_over_between_the_workers(machines: VagrantLab) -> None:
    machines.follow("b1", "sudo swarmpy volume replicate data --size 320M")
    until(lambda: len(current_copies(machines)) == 2, "both copies are current")
    primary, secondary = map(current_copies(machines).get, ROLES)
    machines.ssh("b1", "sudo swarmpy swarm update --dispatcher-heartbeat 30s")
    with writing() as confirmed:
        await_more(confirmed)
        machines.vagrant("halt", "--force", primary)
        until(lambda: current_copies(machines) == {"primary": secondary}, "the other copy is promoted")
        await_more(confirmed)
        machines.up("up", "--no-provision", primary)
        swapped = {"primary": secondary, "secondary": primary}
        until(lambda: current_copies(machines) == swapped, "the old primary has caught up", 900)
    assert {42, *confirmed} <= set(map(int, query("SELECT n FROM rows").split()))
