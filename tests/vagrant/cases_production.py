"""From three bare machines to an HTTPS application with a database, and the operations that follow.

Run by `make test-vagrant`; the cases build on each other. The host plays the DNS server, the ACME CA and S3.
Settings are the defaults, except for timeouts that emulated machines cannot meet.
"""

import shutil
import ssl
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from swarmpy.lab.pebble import Pebble
from tests import postgres, restic_servers
from tests.vagrant.box import ROOT
from tests.vagrant.lab import BARE, HEARTBEAT_SECONDS, HOST, VagrantLab, until
from tests.vagrant.visitor import SITE, Visitor

pytestmark = pytest.mark.timeout(3600)
POSTGRES = "postgres:local"
SETTINGS = f"POSTGRES_IMAGE={POSTGRES} BUSYBOX_IMAGE={POSTGRES} POSTGRES_PASSWORD=example"
DEPLOY = f"cd shop && sudo {SETTINGS} swarmpy stack deploy --build -c compose.yaml -c production.yaml shop"
PRODUCTION = f"""
services:
  web:
    x-routes: [{{host: {SITE}, port: 8080}}]
    deploy: {{replicas: 2}}
  db:
    healthcheck: {{interval: 20s, timeout: 2m, start_period: 15m}}
    stop_grace_period: 2m
"""
ONE_MANAGER = ("Ready", "Ready", "Ready Leader")
SPIN_WHILE_TOLD = "while :; do [ -e /tmp/busy ] || read -t 1 x <>/tmp/fifo; done"


@pytest.fixture(scope="module")
def machines(lab: VagrantLab) -> Iterator[VagrantLab]:
    with Path("/etc/hosts").open("a") as hosts:  # a private copy, which libvirt's DNS server reads
        hosts.write(f"{HOST} ca.test\n{BARE['b1']} {SITE}\n")
    lab.up_bare_machines()
    yield lab
    lab.vagrant("destroy", "--force")


@pytest.fixture(scope="module")
def ca(machines: VagrantLab, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pebble]:
    """Validates challenges at b3, which is not the leader."""
    pebble = Pebble(tmp_path_factory.mktemp("ca"), "ca.test", HOST, BARE["b3"])
    ports = {"pebble-dns": pebble.dns_management_port, "pebble": pebble.management_port}
    with ExitStack() as stack:
        for name, command in pebble.prepare().items():
            stack.enter_context(
                restic_servers.serving(command, tmp_path_factory.mktemp(name), HOST, ports[name])
            )
        yield pebble


@pytest.fixture(scope="module")
def visitor(ca: Pebble) -> Visitor:
    https = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=ca.ca_file))
    with urllib.request.build_opener(urllib.request.ProxyHandler({}), https).open(ca.root_url) as root:
        return Visitor(root.read().decode())


def swarmpy(lab: VagrantLab, command: str, on: str = "b1", *, check: bool = True) -> str:
    return lab.ssh(on, f"sudo swarmpy {command}", check=check)


def await_nodes(lab: VagrantLab, *expected: str) -> None:
    """Wait until the nodes' statuses are those given, in sorted order."""
    command = "node ls --format '{{.Status}} {{.ManagerStatus}}'"
    until(
        lambda: sorted(map(str.strip, swarmpy(lab, command, check=False).splitlines())) == list(expected),
        f"the nodes are {expected}",
        900,
    )


def running_on(lab: VagrantLab, service: str) -> list[str]:
    listed = swarmpy(lab, f"service ps --format '{{{{.Node}}}} {{{{.CurrentState}}}}' {service}", check=False)
    return [line.split()[0] for line in listed.splitlines() if " Running" in line]


def await_site(lab: VagrantLab, visitor: Visitor) -> None:
    until(lambda: len(running_on(lab, "shop_web")) == 2, "both replicas run", 900)
    for name in BARE:
        until(lambda name=name: visitor.visit(name), f"the site answers through {name}", 900)


def sql(lab: VagrantLab, statement: str) -> str:
    return swarmpy(lab, f"exec shop_db psql -U postgres -qAtc '{statement}'")


def stored(lab: VagrantLab) -> set[int]:
    return set(map(int, sql(lab, "SELECT id FROM visits").split()))


def test_installer_and_init_on_the_first_machine(machines: VagrantLab, ca: Pebble) -> None:
    for name in BARE:
        assert machines.ssh(name, "command -v docker swarmpy haproxy restic; ls /vagrant", check=False) == ""
    machines.upload("b1", machines.tree, ca.ca_file)
    machines.follow("b1", "sudo swarmpy/deploy/install.sh")
    swarmpy(
        machines,
        f"init --advertise-addr {BARE['b1']} --acme-agree --underlay wireguard "
        f"--acme-directory {ca.directory} --acme-ca-file {ca.ca_file.name} --dispatcher-heartbeat {HEARTBEAT_SECONDS}s",
    )
    assert machines.ssh("b1", "systemctl is-active haproxy", check=False) != "active"


def test_node_add_installs_and_joins_the_others(machines: VagrantLab) -> None:
    key = machines.ssh(
        "b1",
        "sudo ssh-keygen -qt ed25519 -N '' -f /root/.ssh/id_ed25519 && sudo cat /root/.ssh/id_ed25519.pub",
    )
    others = {name: address for name, address in BARE.items() if name != "b1"}
    for name, address in others.items():
        machines.ssh(name, f"echo '{key}' >>.ssh/authorized_keys")
        machines.ssh("b1", f"ssh-keyscan -T 60 -t ed25519 {address} | sudo tee -a /root/.ssh/known_hosts")
    targets = " ".join(f"ssh://vagrant@{address}" for address in others.values())
    output = machines.follow("b1", f"sudo swarmpy node add --role manager {targets}")
    assert (output.count("is Ready as a manager"), "docker.io" in output) == (2, True)
    assert "SWMTKN" not in output + machines.ssh("b2", "sudo journalctl -b")
    await_nodes(machines, "Ready Leader", "Ready Reachable", "Ready Reachable")


def test_node_add_from_a_laptop_only_labels_a_member(machines: VagrantLab) -> None:
    machines.ssh("b1", "sudo usermod -aG docker vagrant")
    add = ("node", "add", "--role", "manager", "--label", "added=yes", "ssh://b3")
    assert "nothing is installed" in machines.swarmpy("-H", "ssh://b1", *add)
    assert swarmpy(machines, "node ls --filter node.label=added=yes --format '{{.Hostname}}'") == "b3"


def test_demotion_leaves_one_manager(machines: VagrantLab) -> None:
    """Emulated machines that also start containers miss Raft's heartbeats, and would keep electing leaders."""
    swarmpy(machines, "node demote b2 b3")
    await_nodes(machines, *ONE_MANAGER)


def test_nodes_are_connected_by_the_kernels_wireguard(machines: VagrantLab) -> None:
    until(lambda: swarmpy(machines, "net peers").count(" direct ") == 3, "all three pairs are connected")
    for name in BARE:
        assert "UP" in machines.ssh(name, "ip -o link show type wireguard")


def test_stack_from_source_is_served_over_https(
    machines: VagrantLab, visitor: Visitor, tmp_path: Path
) -> None:
    project = shutil.copytree(ROOT / "deploy/stacks/from-compose", tmp_path / "shop")
    (project / "site.conf").chmod(0o644)
    (project / "production.yaml").write_text(PRODUCTION)
    (tmp_path / "postgres.tar").write_bytes(postgres.archive(POSTGRES))
    machines.upload("b1", project, tmp_path / "postgres.tar")
    machines.follow("b1", f"sudo docker load -qi postgres.tar && sudo swarmpy image push {POSTGRES}")
    output = machines.follow("b1", DEPLOY)
    assert f"https://{SITE}" in output
    await_site(machines, visitor)
    assert visitor.acknowledged <= stored(machines)


def test_update_from_source_fails_no_request(machines: VagrantLab, visitor: Visitor) -> None:
    machines.ssh("b1", "sed -i 's/%s, visitor/%s again, visitor/' shop/index.cgi")
    with visitor.browsing(BARE) as failures:
        machines.follow("b1", DEPLOY)
    assert failures == []
    assert visitor.visit("b2").startswith("Welcome again, visitor ")


def test_autoscaling_on_cgroup_v2(machines: VagrantLab) -> None:
    assert machines.ssh("b1", "stat -fc %T /sys/fs/cgroup") == "cgroup2fs"
    machines.follow(
        "b1",
        "sudo swarmpy service create -q --name worker --limit-cpu 0.1 --autoscale max=3,cpu=40,window=30s "
        f"--stop-signal KILL {POSTGRES} sh -c 'mkfifo /tmp/fifo; {SPIN_WHILE_TOLD}'",
    )
    swarmpy(machines, "exec worker.1 touch /tmp/busy")
    until(lambda: len(running_on(machines, "worker")) == 3, "the busy service has three replicas")
    swarmpy(machines, "exec worker.1 rm /tmp/busy")
    until(lambda: len(running_on(machines, "worker")) == 1, "the idle service has one replica")
    swarmpy(machines, "service rm worker")


def test_snapshot_to_s3_and_restore(machines: VagrantLab, visitor: Visitor, tmp_path: Path) -> None:
    with restic_servers.s3_server(tmp_path, HOST) as repository:
        (tmp_path / "password").write_text(repository.password)
        (tmp_path / "s3.env").write_text(
            "".join(f"{name}={value}\n" for name, value in repository.env.items())
        )
        machines.upload("b1", tmp_path / "password", tmp_path / "s3.env")
        flags = f"--repo {repository.location} --password-file password --env-file s3.env"
        machines.follow("b1", f"sudo swarmpy snapshot configure {flags} --freeze-timeout 50s")
        saved = set(visitor.acknowledged)
        with visitor.browsing(BARE) as failures:
            machines.follow("b1", "sudo swarmpy snapshot create")
        assert failures == []
        assert visitor.acknowledged <= stored(machines)

        sql(machines, "DROP TABLE visits")
        machines.follow("b1", "sudo swarmpy snapshot restore --overwrite shop_data")
        until(lambda: running_on(machines, "shop_db"), "the database runs again", 900)
        assert saved <= stored(machines)
        visitor.acknowledged = stored(machines)
        await_site(machines, visitor)
        swarmpy(machines, "snapshot configure --disable")


@pytest.mark.parametrize("name", BARE)
def test_reboot_loses_no_row(machines: VagrantLab, visitor: Visitor, name: str) -> None:
    """While the database's own machine is down, so is the site. Otherwise no request fails."""
    if locked := name == "b1":
        swarmpy(machines, "swarm update --autolock=true")
        machines.ssh(name, "sudo swarmpy swarm unlock-key -q >unlock-key")
    [database] = running_on(machines, "shop_db")
    with visitor.browsing(set(BARE) - {name}) as failures:
        machines.reboot(name)
        if locked:
            until(
                lambda: "needs to be unlocked" in swarmpy(machines, "node ls 2>&1", name, check=False),
                "it is locked",
            )
            swarmpy(machines, "swarm unlock <unlock-key", name)
        await_nodes(machines, *ONE_MANAGER)
        await_site(machines, visitor)
    assert failures == [] or name == database
    assert running_on(machines, "shop_db") == [database]
    assert visitor.acknowledged <= stored(machines)
