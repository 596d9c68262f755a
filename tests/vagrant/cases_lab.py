"""The Vagrant lab from `vagrant up` to `vagrant destroy`. Run by `make test-vagrant`; the cases build on each other."""

import http.server
import json
import re
import subprocess
import threading
import urllib.request
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.vagrant.lab import ADDRESSES, NAT_GATEWAY, OLD_KERNEL, VagrantLab, until

pytestmark = pytest.mark.timeout(3600)
IMAGE = "localhost/whoami:1"
API = "curl -sf --unix-socket /run/swarmpy/swarmpy.sock http://localhost"
DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))


@pytest.fixture
def outside(tmp_path: Path) -> Iterator[str]:
    """The URL of a web server on the VMs' NAT network."""
    (tmp_path / "index.html").write_text("outside")
    handler = partial(http.server.SimpleHTTPRequestHandler, directory=tmp_path)
    with http.server.HTTPServer((NAT_GATEWAY, 0), handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://{NAT_GATEWAY}:{server.server_port}/"
        server.shutdown()


def nodes(lab: VagrantLab) -> list[tuple[str, str, str]]:
    """Return each node's hostname, state and address, or [] if the manager does not respond."""
    found = json.loads(lab.ssh("m1", f"{API}/nodes", check=False) or "[]")
    return sorted(
        (item["Description"]["Hostname"], item["Status"]["State"], item["Status"]["Addr"]) for item in found
    )


def await_all_ready(lab: VagrantLab) -> None:
    until(
        lambda: nodes(lab) == [(name, "ready", at) for name, at in ADDRESSES.items()], "all nodes are Ready"
    )


def replicas(machine: str, requests: int) -> set[str]:
    """Return the distinct responses from a VM's published port; "" marks a failed request."""

    def get() -> str:
        try:
            with DIRECT.open(f"http://{ADDRESSES[machine]}:8080/", timeout=10) as reply:
                return reply.read().decode().strip()
        except OSError:
            return ""

    return {get() for _ in range(requests)}


def await_mesh(count: int, machines: tuple[str, ...] = tuple(ADDRESSES)) -> set[str]:
    """Wait until each VM's port reaches `count` replicas, and return the VMs that run them."""
    seen: set[str] = set()

    def balanced(machine: str) -> bool:
        seen.clear()
        seen.update(replicas(machine, count))
        return len(seen) == count and "" not in seen

    for machine in machines:
        until(partial(balanced, machine), f"{count} replicas answer through {machine}")
    return {name.rpartition("-on-")[2] for name in seen}


def containers(lab: VagrantLab, machine: str) -> str:
    """Return the ID and start time of each running container."""
    return lab.ssh(machine, "docker inspect -f '{{.Id}} {{.State.StartedAt}}' $(docker ps -q) | sort")


def test_vagrant_up_creates_cluster_on_private_network(lab: VagrantLab) -> None:
    output = lab.up("up", "--provider=libvirt", "--no-destroy-on-error")
    assert output.count("The cluster is up") == 1
    assert "SWMTKN" not in output
    await_all_ready(lab)
    assert lab.ssh(OLD_KERNEL, "uname -r").startswith("5.10.")


def test_no_token_is_in_the_working_tree(lab: VagrantLab) -> None:
    secrets = [
        token.rpartition("-")[2] for token in json.loads(lab.ssh("m1", f"{API}/swarm"))["JoinTokens"].values()
    ]
    assert len(secrets) == 2
    files = [path for path in lab.tree.rglob("*") if path.is_file()]
    assert any(".vagrant" in path.parts for path in files)
    assert [path for path in files if any(secret.encode() in path.read_bytes() for secret in secrets)] == []


def test_sample_service_responds_on_every_node() -> None:
    assert await_mesh(3)


def test_docker_cli_scales_service_without_sudo(lab: VagrantLab) -> None:
    assert lab.ssh("m1", "curl -s localhost:8081").startswith("Hello from hello_web.")
    lab.ssh("m1", "swarmpy stack rm hello")
    assert lab.ssh("m1", "docker service ls --format '{{.Name}} {{.Replicas}}'") == "web 3/3"
    lab.ssh("m1", "docker service scale --detach web=6")
    assert await_mesh(6) == set(ADDRESSES)


def test_dns_and_vip_work_across_nodes_with_ipvs(lab: VagrantLab, outside: str) -> None:
    lab.ssh("m1", "swarmpy network create -d overlay second")
    lab.ssh(
        "m1",
        "swarmpy service create --detach --name client --mode global --network demo --network second "
        f"--no-resolve-image {IMAGE}",
    )
    vips = {
        item["Addr"].partition("/")[0]
        for item in json.loads(lab.ssh("m1", f"{API}/services/web"))["Endpoint"]["VirtualIPs"]
    }
    for machine in ADDRESSES:
        find = partial(lab.ssh, machine, "docker ps -q --filter label=com.docker.swarm.service.name=client")
        until(find, f"the client runs on {machine}")
        client = find()
        inside = f"docker exec {client} sh -c"
        ipv6 = partial(
            lab.ssh,
            machine,
            f"{inside} 'for i in 1 2 3 4 5 6; do timeout 20 wget -qO- web; done'",
            check=False,
        )
        until(
            lambda is_ipv6=ipv6: len(set(is_ipv6().split())) == 6,
            f"the VIP leads from {machine} to all replicas",
        )
        assert vips & set(lab.ssh(machine, f"{inside} 'nslookup web'", check=False).split())
        table = lab.ssh(
            machine,
            f"sudo nsenter -n -t $(docker inspect -f '{{{{.State.Pid}}}}' {client}) ipvsadm -Lnc",
        )
        connections = re.findall(r"^TCP .* (\S+):80 +\S+:80$", table, re.MULTILINE)
        assert vips & set(connections), table
        assert lab.ssh(machine, f"{inside} 'timeout 20 wget -qO- {outside}'") == "outside"
    lab.ssh("m1", "swarmpy service rm client")


def test_doctor_finds_no_error(lab: VagrantLab) -> None:
    for machine in ("m1", OLD_KERNEL):
        found = json.loads(lab.ssh(machine, "swarmpy doctor --format json"))["findings"]
        assert [item["check"] for item in found if item["status"] != "ok"] == ["clock"], (
            "there is no NTP server here"
        )


def test_provisioning_again_restarts_no_container(lab: VagrantLab) -> None:
    until(lambda: sum(len(containers(lab, name).splitlines()) for name in ADDRESSES) == 6, "only web runs")
    before = {name: containers(lab, name) for name in ADDRESSES}
    lab.vagrant("provision")
    await_all_ready(lab)
    await_mesh(6)
    assert {name: containers(lab, name) for name in ADDRESSES} == before


def test_replicas_move_off_halted_worker(lab: VagrantLab) -> None:
    lab.vagrant("halt", "w2")
    until(lambda: await_mesh(6, ("m1", "w1")) == {"m1", "w1"}, "all replicas run on m1 and w1")


def test_destroyed_worker_is_recreated(lab: VagrantLab) -> None:
    lab.vagrant("destroy", "--force", "w2")
    lab.up("up", "--provider=libvirt", "--no-destroy-on-error", "w2")
    await_all_ready(lab)
    await_mesh(6, ("w2",))


def test_cluster_recovers_after_rebooting_all_nodes(lab: VagrantLab) -> None:
    lab.ssh("m1", "swarmpy service scale --detach web=3")
    lab.ssh("w2", f"docker run -d --name own --restart always --network demo {IMAGE}")
    lab.vagrant("halt")
    lab.up("up")
    await_all_ready(lab)
    await_mesh(3)
    until(
        lambda: "-on-" in lab.ssh("w2", "docker exec own timeout 20 wget -qO- web", check=False),
        "own reaches web",
    )
    assert "Unable to locate plugin" not in lab.ssh("w2", "sudo journalctl -b -u docker")
    assert "-P FORWARD DROP" in lab.ssh("w2", "sudo iptables -S FORWARD"), (
        "the Engine still restricts forwarding"
    )


def test_reloaded_node_rejoins(lab: VagrantLab) -> None:
    boot = lab.ssh("w1", "cat /proc/sys/kernel/random/boot_id")
    lab.up("reload", "w1")
    assert lab.ssh("w1", "cat /proc/sys/kernel/random/boot_id") != boot
    await_all_ready(lab)
    await_mesh(3)


def test_privileged_task_runs_where_the_daemon_allows_it(lab: VagrantLab) -> None:
    """A sandboxed CI machine may lack a capability, and its Engine then starts no privileged container."""
    allow = """sed -i 's/^SWARMPY_OPTS="/&--allow-privileged /' /etc/default/swarmpy"""
    lab.ssh("w2", f"sudo {allow} && sudo systemctl restart swarmpy")
    lab.ssh("m1", f"swarmpy service create --detach --name admin --privileged --no-resolve-image {IMAGE}")
    state = "swarmpy service ps --format '{{.Node}} {{.CurrentState}}' admin"
    until(lambda: lab.ssh("m1", state).startswith("w2 Running"), "the task runs on w2")
    mount = "mkdir /t && mount -t tmpfs none /t && echo mounted"
    assert lab.ssh("m1", f"swarmpy exec admin sh -c '{mount}'") == "mounted"
    lab.ssh("m1", "swarmpy service rm admin")


def test_uninstalling_keeps_the_volumes(lab: VagrantLab) -> None:
    assert "swarmpy leave" in lab.ssh("w2", "sudo swarmpy uninstall 2>&1", check=False)
    lab.ssh("w2", "docker volume create kept && docker rm -f own && swarmpy leave && sudo swarmpy uninstall")
    assert lab.ssh("w2", "docker volume ls -q") == "kept"
    left = lab.ssh(
        "w2", "sudo find /etc /run /var/lib /root /home -xdev -iname '*swarmpy*' -o -name daemon.json"
    )
    assert left == "/etc/default/swarmpy", "only what Vagrant's provisioning wrote"
    assert "swarmpy" not in lab.ssh("w2", "docker context ls -q && sudo docker context ls -q")


def test_vagrant_destroy_leaves_no_machine(lab: VagrantLab) -> None:
    lab.vagrant("destroy", "--force")
    listed = subprocess.run(
        ["virsh", "-q", "-c", "qemu:///system", "list", "--all"], capture_output=True, text=True, check=True
    )
    assert listed.stdout.strip() == ""
