"""Lab tests that need a stock kernel: IPVS load balancing, encrypted networks and switching balancers.

Run inside the VM by `python -m tests.qemu`. Starting a container takes 30 s there, so all cases share the
same containers and run in order.
"""

import json
import re
from collections.abc import Iterator
from dataclasses import replace
from urllib.parse import quote

import pytest

from swarmpy.lab import engine_client, nodes
from swarmpy.lab import lab as labs
from swarmpy.lab.layout import SWITCH
from swarmpy.lab.processes import timeout_scale
from tests.contracts.tap import Tap
from tests.e2e.cluster import WEB_2, Cluster, wait_until
from tests.e2e.traffic import http_get, traffic, wait_for_response

pytestmark = pytest.mark.timeout(240)
PORT = 8080
MEMBERS = ("m1", "w1", "w2")
UDP, ESP = 17, 50
DROP_ESP = """add table inet ill; add chain inet ill in { type filter hook input priority -300; };
add rule inet ill in meta l4proto esp drop"""


class EmulatedCluster(Cluster):
    """Queries the APIs directly, since each CLI call takes seconds under emulation."""

    def tasks(self, service: str, *, via: str = "m1", state: str = "Running") -> list[dict[str, str]]:
        wanted = quote(json.dumps({"service": [service], "desired-state": ["running"]}))
        names = {item["ID"]: item["Description"]["Hostname"] for item in self.ask(via, "/nodes")}
        return [
            {"ID": item["ID"], "Node": names[item["NodeID"]], "Image": item["Spec"]["ContainerSpec"]["Image"]}
            for item in self.ask(via, f"/tasks?filters={wanted}")
            if item["Status"]["State"] == state.lower()
        ]

    def containers(self, service: str, node: str) -> dict[str, str]:
        wanted = quote(json.dumps({"label": [f"com.docker.swarm.service.name={service}"]}))
        socket = nodes.engine_socket(self.lab, self.lab.node(node))
        found = json.loads(engine_client.request(socket, "GET", f"/containers/json?filters={wanted}")[1])
        return {item["Id"]: str(item["Created"]) for item in found}

    def ask(self, node: str, target: str) -> list[dict]:
        socket = nodes.swarmpy_socket(self.lab, self.lab.node(node))
        status, body = engine_client.request(socket, "GET", target)
        assert status == 200, body
        return json.loads(body)

    def run_in(self, service: str, node: str, command: str) -> str:
        """Run a shell command in the service's container on `node` and return its stdout."""
        container = min(self.containers(service, node), default="")
        assert container, f"{service} has no running container on {node}"
        return self.engine("exec", container, "sh", "-c", command, node=node, check=False).stdout

    def beside(self, service: str, node: str, *command: str) -> str:
        """Run a node program in the network namespace of the service's container and return its stdout."""
        socket = nodes.engine_socket(self.lab, self.lab.node(node))
        target = f"/containers/{min(self.containers(service, node))}/json"
        shown = json.loads(engine_client.request(socket, "GET", target)[1])
        return self.exec_on(node, "nsenter", "-t", str(shown["State"]["Pid"]), "-n", *command).stdout


@pytest.fixture(scope="module")
def cluster() -> Iterator[EmulatedCluster]:
    """A cluster with two global services.

    `web` runs on all nodes, on network `front` and port 8080. `both` runs on the workers, on `front` and the
    encrypted network `sealed`.
    """
    lab = labs.up("stock", print, managers=1, workers=2, balancer="ipvs")
    try:
        made = EmulatedCluster(lab)
        # Emulated daemons stall for seconds, can take minutes to restart, and must not be marked down.
        made.docker("swarm", "update", "--dispatcher-heartbeat", "5m")
        made.swarmpy("network", "create", "-d", "overlay", "front")
        made.swarmpy("network", "create", "-d", "overlay", "--opt", "encrypted", "sealed")
        made.create("web", "--network", "front", "-p", f"{PORT}:80", "--mode", "global")
        words = ["--network", "front", "--network", "sealed", "--constraint", "node.role==worker"]
        made.create("both", *words, "--mode", "global")
        made.wait_running("web", 3, seconds=90)
        made.wait_running("both", 2, seconds=90)
        wait_until(lambda: "host=" in made.run_in("both", "w1", request_loop(1)), 30, "the name answers")
        yield made
    except BaseException:
        for node in MEMBERS:
            print(node, nodes.log_path(lab, lab.node(node), "daemon").read_text()[-5000:])
        raise
    finally:
        labs.down("stock", print)


def request_loop(count: int, target: str = "http://web/") -> str:
    seconds = 5 * timeout_scale()
    return f"for i in $(seq {count}); do timeout {seconds:g} wget -qO- {target} || echo FAILED; done"


def hosts(answers: str) -> list[str]:
    return re.findall(r"host=(\S+)", answers)


def test_ipvs_balances_in_client_namespace(cluster: EmulatedCluster) -> None:
    answers = ""

    def all_serve_in_turn() -> bool:
        # Retry: peers briefly exclude a node that stalls for a second.
        nonlocal answers
        answers = cluster.run_in("both", "w1", request_loop(6))
        found = hosts(answers)
        return sorted(map(found.count, set(found))) == [2, 2, 2]

    wait_until(all_serve_in_turn, 30, "all three answer in turn")
    own = re.findall(r"inet ([\d.]+)", cluster.beside("both", "w1", "ip", "-4", "address"))
    assert set(re.findall(r"client=(\S+)", answers)) <= set(own), "the client's own address is seen"
    table = cluster.beside("both", "w1", "ipvsadm", "-Ln")
    print(table)
    assert re.search(r"^FWM +\d+ rr$", table, re.MULTILINE), table
    served = re.findall(r"-> ([\d.]+):0 +Masq +1 +(\d+) +(\d+)", table)
    tasks = set(
        re.findall(r"10\.\d+\.\d+\.\d+", cluster.run_in("both", "w1", "nslookup tasks.web | tail -n +3"))
    )
    assert len(tasks) == 3
    assert {address for address, _, _ in served} >= tasks, table
    assert sum(int(opened) + int(closing) for _, opened, closing in served) >= 3, "IPVS counts them"
    assert "numgen" not in cluster.beside("both", "w1", "nft", "list", "ruleset")


def test_published_port_works_on_every_node_and_preserves_client_ip(cluster: EmulatedCluster) -> None:
    node_of = cluster.lab.node
    for target, client in (
        *((f"{node_of(name).address}:{PORT}", node_of("c1").address) for name in MEMBERS),
        (f"[{node_of('w2').address6}]:{PORT}", node_of("c1").address6),
    ):
        # Retry: peers briefly exclude a node that stalls for a second.
        answers = [wait_for_response(cluster, "c1", target)]

        def all_serve(target: str = target, answers: list[str] = answers) -> bool:
            answers.append(http_get(cluster, "c1", target))
            return len(set(hosts("".join(answers)))) == 3

        wait_until(all_serve, 30, f"all three answer at {target}")
        assert "" not in answers, answers
        assert set(re.findall(r"client=(\S+)", "".join(answers))) == {client}, answers


def test_encrypted_network_carries_only_esp(cluster: EmulatedCluster) -> None:
    switch = f"/proc/{nodes.require_running(cluster.lab, cluster.lab.node(SWITCH)).pid}/ns/net"
    tap = Tap(switch, "w1", b"version=1")
    seen = {}
    for service in ("web", "both"):
        # Target the task on the other worker: over `front` for `web`, and over `sealed` for `both`.
        network = "front" if service == "web" else "sealed"
        target = f"http://{task_address(cluster, service, network, 'w2')}/"
        tap.take()
        answers = cluster.run_in("both", "w1", request_loop(4, target))
        seen[service] = tap.take()
        print(service, target, seen[service])
        assert len(hosts(answers)) == 4, answers
    assert seen["web"]["canaries"] == 4, "what the tap would see"
    assert (UDP in seen["web"]["protocols"], 4789 in seen["web"]["ports"]) == (True, True)
    assert seen["both"]["canaries"] == 0
    assert ESP in seen["both"]["protocols"]
    assert not {4789, 4790} & set(seen["both"]["ports"])


def task_address(cluster: EmulatedCluster, service: str, network: str, node: str) -> str:
    """Return the address on `network` of the service's task on `node`."""
    task = next(task for task in cluster.tasks(service) if task["Node"] == node)
    [whole] = [item for item in cluster.ask("m1", "/tasks") if item["ID"] == task["ID"]]
    [held] = [item for item in whole["NetworksAttachments"] if item["Network"]["Spec"]["Name"] == network]
    return str(held["Addresses"][0]).partition("/")[0]


def test_switching_balancer_fails_no_request(cluster: EmulatedCluster) -> None:
    before = cluster.containers("both", "w1")

    def switched(balancer: str, sign: str) -> None:
        cluster.kill("w1", "daemon")
        nodes.start_daemon(replace(cluster.lab, balancer=balancer), cluster.lab.node("w1"))
        wait_until(
            lambda: sign in cluster.beside("both", "w1", "nft", "list", "ruleset"),
            60, f"{balancer} balances",
        )  # fmt: skip

    def has_services() -> bool:
        return "FWM" in cluster.beside("both", "w1", "ipvsadm", "-Ln")

    # Use the VIP, because DNS is served by the daemon, which takes 10 s to start under emulation.
    found = re.findall(r"Address[^:]*: (10\.\d+\.\d+\.\d+)", cluster.run_in("both", "w1", "nslookup web"))
    assert found
    target = f"http://{found[-1]}/"
    cluster.run_in(
        "both", "w1", f"({request_loop(100000, target)}) > /tmp/answers 2>&1 & echo $! > /tmp/asking"
    )

    def all_serve() -> bool:
        # Retry: peers briefly exclude a node that stalls for a second.
        return len(set(hosts(cluster.run_in("both", "w1", request_loop(6, target))))) == 3

    switched("nftables", "numgen")
    wait_until(all_serve, 30, "nftables balances over all three")
    switched("ipvs", "mark set")
    assert has_services()
    wait_until(all_serve, 30, "IPVS balances over all three")
    assert cluster.containers("both", "w1") == before
    answers = cluster.run_in("both", "w1", "kill $(cat /tmp/asking); cat /tmp/answers")
    print(f"answered: {len(hosts(answers))}, failed: {answers.count('FAILED')}")
    assert len(hosts(answers)) > 10
    assert "FAILED" not in answers, answers


def test_rolling_update_fails_no_external_or_internal_request(cluster: EmulatedCluster) -> None:
    targets = [f"{cluster.lab.node(name).address}:{PORT}" for name in MEMBERS]
    cluster.run_in("both", "w1", f"({request_loop(100000)}) > /tmp/answers 2>&1 & echo $! > /tmp/asking")
    with traffic(cluster, *targets) as load:
        cluster.swarmpy("service", "update", "-d", "--image", WEB_2, "web")

        def updated() -> bool:
            running = cluster.tasks("web")
            return len(running) == 3 and all(task["Image"].startswith(WEB_2) for task in running)

        wait_until(updated, 120, "all tasks run the new image")
        wait_until(
            lambda: "version=2" in cluster.run_in("both", "w1", "tail -n 1 /tmp/answers"),
            30,
            "new ones answer",
        )
    answers = cluster.run_in("both", "w1", "kill $(cat /tmp/asking); cat /tmp/answers")
    print(load.result)
    print(f"inside: answered: {len(hosts(answers))}, failed: {answers.count('FAILED')}")
    load.assert_no_failures(min_requests=40)
    assert set(load.result["seen"]["version"]) == {"1", "2"}
    assert "FAILED" not in answers, answers


def test_net_doctor_finds_no_problems(cluster: EmulatedCluster) -> None:
    said: list[str] = []

    def well() -> bool:
        done = cluster.swarmpy("net", "doctor", check=False)
        said.append(done.stdout + done.stderr)
        return done.returncode == 0

    wait_until(well, 60, "the doctor finds nothing")
    print(said[-1])


def test_net_doctor_names_node_unreachable_on_encrypted_network(cluster: EmulatedCluster) -> None:
    cluster.exec_on("w2", "nft", DROP_ESP)
    try:
        done = cluster.swarmpy("net", "doctor", "sealed", "--format", "json", check=False)
        print(done.stdout)
        problems = [item for item in json.loads(done.stdout)["findings"] if item["kind"] == "problem"]
        assert {problem["network"] for problem in problems} == {"sealed"}
        assert all("w2" in problem["node"] + problem["what"] for problem in problems)
        assert "ESP (IP protocol 50)" in problems[0]["help"]
    finally:
        cluster.exec_on("w2", "nft", "delete", "table", "inet", "ill")


def test_daemons_logged_no_traceback(cluster: EmulatedCluster) -> None:
    for name in MEMBERS:
        log = nodes.log_path(cluster.lab, cluster.lab.node(name), "daemon").read_text()
        print(name, log)
        assert "Traceback" not in log
