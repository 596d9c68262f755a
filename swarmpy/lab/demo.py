"""Demo of a lab cluster: routing mesh, rolling update, node failures, a floating address, stacks and HTTPS.

python -m swarmpy.lab.demo [--down]      needs root; takes about three minutes
"""

from __future__ import annotations

import argparse
import json
import os
import secrets
import shlex
import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from swarmpy.lab import interrupts, layout, pebble
from swarmpy.lab import lab as labs
from swarmpy.lab.cluster import use_pebble
from swarmpy.lab.errors import LabError
from swarmpy.lab.layout import CLIENT, Lab
from swarmpy.lab.processes import wait_until

NAME = "demo"
REPLICAS = 5
IMAGE, NEW_IMAGE = "registry:5000/web:1", "registry:5000/web:2"
PORT = 8080
SAMPLES = Path(__file__).parents[2] / "deploy/stacks"
SITE = "site.test"
_STARTED = time.monotonic()


def main(argv: list[str]) -> int:
    """Run the demo and return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m swarmpy.lab.demo", description=__doc__.splitlines()[0])
    parser.add_argument("--down", action="store_true", help="remove the cluster at the end")
    args = parser.parse_args(argv)
    if os.geteuid() != 0:
        print(
            "demo: root is required to create namespaces and network links: sudo make demo", file=sys.stderr
        )
        return 1
    interrupts.install_handlers()
    try:
        _require_no_previous_demo()
        lab = labs.up(NAME, _log, managers=3, workers=2)
    except LabError as error:
        print(f"demo: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return _interrupted()
    try:
        _run_demo(lab)
    except KeyboardInterrupt:
        labs.down(NAME, _log)  # further signals do not interrupt this
        return _interrupted()
    except LabError as error:
        print(
            f"demo: {error}; the lab was kept for debugging, remove it with `{_cleanup_command()}`",
            file=sys.stderr,
        )
        return 1
    if args.down:
        try:
            labs.down_uninterrupted(NAME, _log)
        except KeyboardInterrupt:
            return _interrupted()
    else:
        _print_next_steps(lab)
    return 0


def _require_no_previous_demo() -> None:
    """Raise LabError if an earlier demo's cluster exists, since it may be in use."""
    if layout.lab_dir(NAME).exists():
        raise LabError(
            f"the cluster from an earlier demo still exists; remove it with `{_cleanup_command()}`"
        )


def _interrupted() -> int:
    print("demo: interrupted; the lab was removed", file=sys.stderr)
    return 130


def _run_demo(lab: Lab) -> None:
    _log(f"creating a service with {REPLICAS} replicas, published on port {PORT} of every node")
    args = ["--name", "web", "--replicas", str(REPLICAS), "--publish", f"{PORT}:80", IMAGE]
    _run_and_print(lab, "m1", "service", "create", "-d", *args)
    _wait_for(f"all {REPLICAS} replicas are running", lambda: len(_replica_nodes(lab, "m1")) == REPLICAS)
    _run_and_print(lab, "m1", "node", "ls")
    _run_and_print(lab, "m1", "service", "ps", "web")
    _demo_routing_mesh(lab)
    _demo_rolling_update(lab)

    leader = _find_leader(lab, "m1")
    survivors = [node.name for node in lab.members if node.name not in ("w2", leader)]
    load = LoadProcess(lab, survivors)
    _log(f"sending external requests to {', '.join(survivors)} in the background")
    _log("simulating a power failure of worker w2 (kill -9)")
    labs.kill(lab, lab.node("w2"), "node")
    _wait_for("w2 is marked down", lambda: _list_rows(lab, "m1", "node", "ls")["w2"]["Status"] == "Down")
    _wait_for(
        "the replica from w2 is rescheduled", lambda: "w2" not in _converged_nodes(lab, "m1", dead_node="w2")
    )
    _run_and_print(lab, "m1", "node", "ls")
    _run_and_print(lab, "m1", "service", "ps", "web")

    other = next(node.name for node in lab.members if node.role == "manager" and node.name != leader)
    _log(f"simulating a power failure of the leader, {leader} (kill -9)")
    labs.kill(lab, lab.node(leader), "node")
    _wait_for("a new leader accepts writes", lambda: _accepts_writes(lab, other))
    killed = {"w2", leader}
    _wait_for(
        f"{REPLICAS} replicas are running on the remaining nodes",
        lambda: not killed & _converged_nodes(lab, other, dead_node=leader),
    )
    _run_and_print(lab, other, "node", "ls")
    _run_and_print(lab, other, "service", "ps", "web")

    load.stop()

    _log("restarting both nodes")
    for name in ("w2", leader):
        labs.start(lab, lab.node(name), "node")
    _wait_for("all nodes are Ready", lambda: _all_ready(lab, other))
    _run_and_print(lab, other, "node", "ls")
    _demo_floating_address(lab, other)
    if SAMPLES.exists():  # only in a source checkout
        _demo_stack(lab, other)
        _demo_https(lab, other)


def _demo_floating_address(lab: Lab, manager: str) -> None:
    """Show that one address keeps serving when the node that holds it loses power."""
    address = lab.floating_address

    def listed(column: str) -> str:
        return "".join(row[column] for row in _list_rows(lab, manager, "address", "ls").values())

    def print_answer() -> bool:
        answer = _curl(lab, "--connect-timeout", "0.5", f"http://{address}:{PORT}/")
        if answer:
            print(f"          {address}:{PORT}  ->  {answer}", flush=True)
        return bool(answer)

    _log("giving the workers a floating address, which is all that visitors need to know")
    _run_and_print(lab, manager, "address", "add", "--constraint", "node.role==worker", address)
    _wait_for(f"{address} answers", print_answer)
    holder = listed("Nodes")
    _log(f"simulating a power failure of its holder, {holder} (kill -9)")
    labs.kill(lab, lab.node(holder), "node")
    _wait_for(f"{address} answers again", print_answer)
    _wait_for("the cluster lists the new holder", lambda: holder not in listed("Nodes"))
    _log(f"restarting {holder}; the address stays where it is")
    labs.start(lab, lab.node(holder), "node")
    _wait_for("all nodes are Ready", lambda: _all_ready(lab, manager))
    _wait_for(f"{holder} stands by", lambda: listed("Status") == "ok")
    _run_and_print(lab, manager, "address", "ls")


def _demo_stack(lab: Lab, manager: str) -> None:
    """Deploy the sample stack."""
    _log(
        "deploying a stack from a Compose file: a web service with a config and a secret, and a job "
        "that checks it"
    )
    variables = lab.folder / "hello.env"
    variables.write_text(f"IMAGE=registry:5000/busybox\nGREETING_PASSWORD={secrets.token_hex(8)}\n")
    files = ["-c", os.path.relpath(SAMPLES / "hello/compose.yaml"), "--env-file", str(variables)]
    _run_and_print(lab, manager, "stack", "deploy", *files, "hello")
    _run_and_print(lab, manager, "stack", "services", "hello")


def _demo_https(lab: Lab, manager: str) -> None:
    """Deploy a folder from source, and verify its certificate at every node."""
    _log("deploying a folder with a Dockerfile behind HTTPS, with a certificate from the lab's test CA")
    variables = lab.folder / "site.env"
    root = lab.folder / "issuing-root.pem"
    ca = pebble.of_lab(lab)
    variables.write_text(f"IMAGE=registry:5000/busybox\nDOMAIN={SITE}\n")
    files = ["-c", os.path.relpath(SAMPLES / "from-source/compose.yaml"), "--env-file", str(variables)]
    use_pebble(lab)
    _run_and_print(lab, manager, "swarm", "update", "--acme-agree")
    _run_and_print(lab, manager, "stack", "deploy", "--build", "--quiet", *files, "site")
    root.write_text(_curl(lab, "--cacert", str(ca.ca_file), ca.root_url))

    def fetch(node: str) -> str:
        return _curl(lab, "--cacert", str(root), "--connect-to", f"::{node}:", f"https://{SITE}")

    def is_verified(node: str) -> bool:
        return bool(fetch(node))

    for node in lab.members:
        wait_until(partial(is_verified, node.name), 60, f"curl cannot verify https://{SITE} at {node.name}")
        print(f"          {node.name:3} https://{SITE}  ->  {fetch(node.name)}", flush=True)
    _run_and_print(lab, manager, "route", "ls")
    _run_and_print(lab, manager, "route", "logs", "--tail", "3")


def _demo_routing_mesh(lab: Lab) -> None:
    """Show that every node serves the published port and that replicas see the client's address."""
    client = lab.node(CLIENT)
    _log(f"sending requests to every node from a client outside the cluster, {client.address}")
    for node in lab.members:
        answers: set[str] = set()

        def has_multiple_backends(address: str = node.address, found: set[str] = answers) -> bool:
            found.add(_http_get(lab, address))
            return len(found - {""}) > 1

        wait_until(
            has_multiple_backends, 20, f"port {PORT} of {node.name} is not load-balanced across replicas"
        )
        for answer in sorted(answers - {""}):
            print(f"          {node.name:3} {node.address}:{PORT}  ->  {answer}", flush=True)


def _demo_rolling_update(lab: Lab) -> None:
    """Show scaling and a rolling update under load."""
    names = [node.name for node in lab.members]
    load = LoadProcess(lab, names)
    _log("scaling the service to 8 and back, then updating its image, under external load")
    for count in (8, REPLICAS):
        _run_and_print(lab, "m1", "service", "scale", "-d", f"web={count}")
        _wait_for(f"{count} replicas are running", partial(_has_replicas, lab, count))
    _run_and_print(
        lab, "m1", "service", "update", "-d", "--update-parallelism", "2", "--image", NEW_IMAGE, "web"
    )
    _wait_for("all replicas run the new image", lambda: _replica_images(lab, "m1") == [NEW_IMAGE] * REPLICAS)
    if load.stop():
        raise LabError("requests failed although no fault was injected: please report this as a bug")


class LoadProcess:
    """A load generator process running on the client node."""

    def __init__(self, lab: Lab, names: list[str]) -> None:
        command = [sys.executable, "-m", "swarmpy", "lab", "exec", "--name", lab.name, CLIENT, "--"]
        command += [
            sys.executable,
            "-m",
            "swarmpy.lab.load",
            "--until-eof",
            "--rate",
            "40",
            "--timeout",
            "10",
        ]
        command += [f"{lab.node(name).address}:{PORT}" for name in names]
        pipe = subprocess.PIPE
        self._process = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True)

    def stop(self) -> int:
        """Stop the generator, print its summary and return the number of failed requests."""
        out, err = self._process.communicate(timeout=60)
        lines = out.splitlines()
        if len(lines) < 2:
            raise LabError(f"the load generator failed: {err.strip()}")
        summary = json.loads(lines[-1])
        _log(f"{summary['sent']} requests sent, {summary['failed']} failed")
        for failure in summary["failures"][:5]:
            print(f"          {failure['target']}: {failure['error']}", flush=True)
        return int(summary["failed"])


def _print_next_steps(lab: Lab) -> None:
    exe = shlex.quote(_executable())
    host = shlex.quote(labs.shell_exports(lab, lab.node("m1"))["SWARMPY_HOST"])
    print(
        f"""
The cluster is still running. Things to try:

  eval $({exe} lab env m1 --name {lab.name})         # connect to manager m1
  {exe} service scale web=8
  {exe} service update --image {IMAGE} web
  {exe} lab exec --name {lab.name} {CLIENT} -- busybox wget -qO- http://{lab.floating_address}:{PORT}/
  {exe} explain web
  DOCKER_HOST=$SWARMPY_HOST docker node ls            # the docker CLI works too
  {exe} lab kill m2 --name {lab.name}                # see also: lab start, lab partition, lab heal

To remove the cluster:

  {_cleanup_command()}

To see the cluster in a browser, run this and open the URL that it prints:

  {exe} -H {host} dashboard
"""
    )


# ---------------------------------------------------------------- output


def _log(line: str) -> None:
    print(f"[{time.monotonic() - _STARTED:6.1f}s] {line}", flush=True)


def _run_and_print(lab: Lab, node: str, *args: str) -> None:
    _log(f"{node}$ swarmpy {shlex.join(args)}")
    result = _run_swarmpy(lab, node, *args)
    for line in (result.stdout + result.stderr).splitlines():
        print(f"          {line}", flush=True)
    if result.returncode:
        raise LabError(f"`swarmpy {shlex.join(args)}` failed on {node}")


def _wait_for(description: str, condition: Callable[[], bool]) -> None:
    started = time.monotonic()
    wait_until(condition, 60, f"timed out waiting until {description}")
    _log(f"{description} (after {time.monotonic() - started:.1f} s)")


# ---------------------------------------------------------------- queries


def _executable() -> str:
    """Return "swarmpy", or its full path if it is not on PATH."""
    directory = os.path.dirname(sys.executable)
    return "swarmpy" if directory in os.get_exec_path() else os.path.join(directory, "swarmpy")


def _cleanup_command() -> str:
    """Return the command that removes the demo's cluster."""
    return f"{shlex.quote(_executable())} lab down --name {NAME}"


def _run_with_timeout(command: list[str], seconds: float) -> subprocess.CompletedProcess[str]:
    """Run a command and capture its output. A timeout is reported as exit status 1."""
    try:
        return subprocess.run(command, check=False, capture_output=True, text=True, timeout=seconds)
    except subprocess.TimeoutExpired:
        return subprocess.CompletedProcess(command, 1, "", f"timed out after {seconds:g} s")


def _run_swarmpy(lab: Lab, node: str, *args: str) -> subprocess.CompletedProcess[str]:
    host = labs.shell_exports(lab, lab.node(node))["SWARMPY_HOST"]
    command = [sys.executable, "-m", "swarmpy", "--host", host, *args]
    return _run_with_timeout(command, 60)


def _list_rows(lab: Lab, node: str, *args: str) -> dict[str, dict[str, str]]:
    """Return a list command's rows, keyed by node hostname or task ID. Empty if the command fails."""
    result = _run_swarmpy(lab, node, *args, "--format", "json")
    rows = [json.loads(line) for line in result.stdout.splitlines()] if not result.returncode else []
    return {row.get("Hostname") or row["ID"]: row for row in rows}


def _find_leader(lab: Lab, via: str) -> str:
    rows = _list_rows(lab, via, "node", "ls")
    return next(name for name, row in rows.items() if row["ManagerStatus"] == "Leader")


def _replica_nodes(lab: Lab, via: str) -> list[str]:
    """Return the node of each replica whose desired and current state are running."""
    rows = _list_rows(lab, via, "service", "ps", "web", "--filter", "desired-state=running").values()
    return [row["Node"] for row in rows if row["CurrentState"].startswith("Running")]


def _has_replicas(lab: Lab, count: int) -> bool:
    return len(_replica_nodes(lab, "m1")) == count


def _replica_images(lab: Lab, via: str) -> list[str]:
    """Return the image of each replica whose desired and current state are running."""
    rows = _list_rows(lab, via, "service", "ps", "web", "--filter", "desired-state=running").values()
    return [row["Image"].partition("@")[0] for row in rows if row["CurrentState"].startswith("Running")]


def _http_get(lab: Lab, address: str) -> str:
    """Fetch the published port at `address` from the external client. Returns "" on failure."""
    return _curl(lab, f"http://{address}:{PORT}/")


def _curl(lab: Lab, *args: str) -> str:
    """Run curl on the external client, and return the body, or "" on failure."""
    command = [sys.executable, "-m", "swarmpy", "lab", "exec", "--name", lab.name, CLIENT, "--"]
    command += ["curl", "--silent", "--fail", "--max-time", "5", *args]
    return _run_with_timeout(command, 30).stdout.strip()


def _converged_nodes(lab: Lab, via: str, *, dead_node: str) -> set[str]:
    """Return the replicas' nodes once all are running, and `{dead_node}` until then."""
    replica_nodes = _replica_nodes(lab, via)
    return set(replica_nodes) if len(replica_nodes) == REPLICAS else {dead_node}


def _accepts_writes(lab: Lab, via: str) -> bool:
    return (
        _run_swarmpy(lab, via, "service", "update", "-d", "--label-add", "led=again", "web").returncode == 0
    )


def _all_ready(lab: Lab, via: str) -> bool:
    return all(row["Status"] == "Ready" for row in _list_rows(lab, via, "node", "ls").values())


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
