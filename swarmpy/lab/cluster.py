"""Making one swarmpy cluster of a lab's nodes: daemons, init, joins, and waiting until all are Ready.

What belongs here: what a person would type on the nodes. What does not: nodes and cables.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor

from swarmpy.lab import nodes
from swarmpy.lab.errors import LabError
from swarmpy.lab.layout import Lab, Node
from swarmpy.lab.processes import nsenter_command, run, wait_until

READY_TIMEOUT = 60.0


def bootstrap(lab: Lab, report: Callable[[str], None], *, wrapper: Sequence[str] = ()) -> None:
    """Start the daemons, init on m1, join the others. Returns when every node is Ready. `under`: words before
    the daemons' command line."""
    with ThreadPoolExecutor(max_workers=16) as pool:
        list(pool.map(lambda node: nodes.start_daemon(lab, node, wrapper=wrapper), lab.members))
    report("a swarmpy daemon answers on every node")
    first, *others = lab.members
    run_swarmpy(lab, first, "init", "--advertise-addr", first.address)
    report(f"{first.name}: cluster made")
    tokens = {role: run_swarmpy(lab, first, "join-token", "-q", role).strip() for role in _ROLES}

    def join(node: Node) -> None:
        # As most people do it: the manager sees the node's address.
        run_swarmpy(lab, node, "join", "--token", tokens[node.role], f"{first.address}:2377")
        report(f"{node.name}: joined as a {node.role}")

    # Managers one after the other (each is a change of the voters), workers at once.
    for node in others:
        if node.role == "manager":
            join(node)
    with ThreadPoolExecutor(max_workers=16) as pool:
        list(pool.map(join, [node for node in others if node.role == "worker"]))
    wait_ready(lab, [node.name for node in lab.members])
    report(f"all {len(lab.members)} nodes are Ready")


_ROLES = ("manager", "worker")


def run_swarmpy(lab: Lab, node: Node, *args: str) -> str:
    """Run the swarmpy command on a node; its output. Raises LabError with its words."""
    command = nsenter_command(nodes.require_running(lab, node), [sys.executable, "-m", "swarmpy", *args])
    return run(command, env=nodes.environment())


def node_states(lab: Lab, via: Node) -> dict[str, str]:
    """Hostname to status, as `node ls` on `asked` says. Raises LabError when it cannot say."""
    output = run_swarmpy(lab, via, "node", "ls", "--format", "json")
    rows = [json.loads(line) for line in output.splitlines() if line.strip()]
    return {row["Hostname"]: row["Status"] for row in rows}


def wait_ready(lab: Lab, names: list[str], *, seconds: float = READY_TIMEOUT) -> None:
    """Return once m1's cluster shows every named node Ready. Raises LabError, saying who is not."""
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
