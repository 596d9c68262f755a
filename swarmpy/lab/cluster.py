"""Cluster bootstrap on a lab's nodes, using the same CLI commands as an operator."""

import json
import sys
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor

from swarmpy.lab import nodes, pebble
from swarmpy.lab.errors import LabError
from swarmpy.lab.layout import Lab, Node
from swarmpy.lab.processes import nsenter_command, run, wait_until

READY_TIMEOUT = 60.0


def bootstrap(lab: Lab, report: Callable[[str], None], *, wrapper: Sequence[str] = ()) -> None:
    """Start the daemons, run init on m1, join the other nodes and wait until all are Ready.

    `wrapper` is prepended to each daemon's command line.
    """
    with ThreadPoolExecutor(max_workers=16) as pool:
        list(pool.map(lambda node: nodes.start_daemon(lab, node, wrapper=wrapper), lab.members))
    report("swarmpy daemon started on every node")
    first, *others = lab.members
    underlay = [] if lab.underlay == "plain" else ["--underlay", lab.underlay]
    run_swarmpy(lab, first, "init", "--advertise-addr", first.address, *underlay)
    report(f"{first.name}: cluster initialized")
    tokens = {role: run_swarmpy(lab, first, "join-token", "-q", role).strip() for role in _ROLES}

    def join(node: Node) -> None:
        # Omit --advertise-addr, as most users do: the manager detects the node's address.
        run_swarmpy(lab, node, "join", "--token", tokens[node.role], f"{first.address}:2377")
        report(f"{node.name}: joined as a {node.role}")

    # Managers join sequentially because each changes the Raft membership. Workers join in parallel.
    for node in others:
        if node.role == "manager":
            join(node)
    with ThreadPoolExecutor(max_workers=16) as pool:
        list(pool.map(join, [node for node in others if node.role == "worker"]))
    wait_ready(lab, [node.name for node in lab.members])
    report(f"all {len(lab.members)} nodes are Ready")


_ROLES = ("manager", "worker")


def use_pebble(lab: Lab) -> None:
    """Make the lab's Pebble the cluster's CA. The self-check is off, as only Pebble resolves names."""
    ca = pebble.of_lab(lab)
    flags = [f"--acme-directory={ca.directory}", f"--acme-ca-file={ca.ca_file}", "--acme-self-check=false"]
    run_swarmpy(lab, lab.members[0], "swarm", "update", *flags)


def run_swarmpy(lab: Lab, node: Node, *args: str) -> str:
    """Run `swarmpy` on a node and return its stdout. Raises LabError with its output on failure."""
    command = nsenter_command(nodes.require_running(lab, node), [sys.executable, "-m", "swarmpy", *args])
    return run(command, env=nodes.environment(lab))


def node_states(lab: Lab, via: Node) -> dict[str, str]:
    """Return node status by hostname, from `node ls` on `via`. Raises LabError if that fails."""
    output = run_swarmpy(lab, via, "node", "ls", "--format", "json")
    rows = [json.loads(line) for line in output.splitlines() if line.strip()]
    return {row["Hostname"]: row["Status"] for row in rows}


def wait_ready(lab: Lab, names: list[str], *, seconds: float = READY_TIMEOUT) -> None:
    """Wait until m1 reports all named nodes Ready. Raises LabError listing those that are not."""
    states: dict[str, str] = {}

    def all_ready() -> bool:
        states.clear()
        states.update(node_states(lab, lab.members[0]))
        return all(states.get(name) == "Ready" for name in names)

    try:
        wait_until(all_ready, seconds, "not all nodes became Ready")
    except LabError as error:
        not_ready = ", ".join(f"{n} is {states.get(n, 'unknown')}" for n in names if states.get(n) != "Ready")
        raise LabError(f"{error}: {not_ready}") from None
