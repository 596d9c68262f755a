"""A whole lab: bringing it up, taking it down, and every verb in between. Tests may use this directly.

What belongs here: the order of things over all nodes. What does not: one node (nodes.py), the cluster that
swarmpy makes of them (cluster.py), words for the terminal (main.py).
"""

from __future__ import annotations

import errno
import os
import shutil
import signal
import subprocess
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TypeVar

from swarmpy.lab import cgroups, cluster, engine_client, images, layout, network, nodes, preflight
from swarmpy.lab.errors import LabError
from swarmpy.lab.layout import CLIENT, REGISTRY, SWITCH, Lab, Node
from swarmpy.lab.processes import (
    Process,
    find_by_cmdline,
    identify,
    nsenter_command,
    timeout_scale,
    wait_until,
)

T = TypeVar("T")
ProgressCallback = Callable[[str], None]
"""Where progress goes: one line at a time."""


def up(
    name: str,
    report: ProgressCallback,
    *,
    managers: int = 3,
    workers: int = 2,
    with_cluster: bool = True,
    host_link: bool = False,
    balancer: str = "auto",
    owned: bool = False,
) -> Lab:
    """Make a lab; returns when every node is Ready. Whatever goes wrong, nothing of it is left.

    `ours`: this process takes it down. Where it is killed before, whoever makes the next lab does.
    Raises LabError, or KeyboardInterrupt when interrupted.
    """
    preflight.check_host()
    if balancer == "ipvs":
        preflight.check_ipvs()
    _remove_orphaned_labs(report)
    current = identify(os.getpid())
    owner = (current.pid, current.start_time) if owned else None
    lab = layout.create(name, managers, workers, cluster=with_cluster, balancer=balancer, owner=owner)
    try:
        with layout.locked(lab.folder / "lab.json"):
            _bring_up(lab, report, host_link=host_link)
        if with_cluster:
            cluster.bootstrap(lab, report)
    except BaseException:
        with suppress(OSError):  # whoever listened may be gone
            report("that did not work out: removing what was begun")
        down_uninterrupted(name, report)
        raise
    return lab


def _remove_orphaned_labs(report: ProgressCallback) -> None:
    """Take down the labs whose owners were killed."""
    for lab in layout.list_labs():
        if lab.owner is not None and not Process(*lab.owner).is_alive():
            with suppress(LabError, OSError):  # another process does the same
                down(lab.name, report)


def _bring_up(lab: Lab, report: ProgressCallback, *, host_link: bool) -> None:
    layout.create_mount_points(nodes.MOUNT_POINTS)
    driver = nodes.detect_storage_driver(lab.folder)
    switch_node = lab.node(SWITCH)
    nodes.prepare(lab, switch_node, driver=driver)
    switch = nodes.boot(lab, switch_node)
    network.create_switch(switch, switch_node)
    if host_link:
        report(f"this machine reaches the nodes through {network.create_host_link(lab, switch)}")
    archive = images.build_archive(preflight.find_busybox())

    def bring_up_node(node: Node) -> None:
        nodes.prepare(lab, node, driver=driver)
        network.attach_node(lab, node, nodes.boot(lab, node), switch)
        if node.name == REGISTRY:
            nodes.start_registries(lab, node)
        if node.has_engine:
            nodes.start_engine(lab, node)
            engine_client.load_image(nodes.engine_socket(lab, node), archive)
        report(f"{node.name:4} {node.address:12} {_describe_node(node)}")

    _run_parallel(bring_up_node, [node for node in lab.nodes if node.name != SWITCH])
    engines = [nodes.engine_socket(lab, node) for node in lab.members]
    # Under the plain name for people, and where the Engines look for a name without a registry.
    for repository in ("registry:5000", "registry:5000/library"):
        _run_parallel(
            partial(engine_client.push_image, engines[0], repository=repository), images.references()
        )
    # A pull gives each Engine the digest it needs to know `web:1@sha256:...` as the same image.
    _run_parallel(_pull_all, engines)
    report(f"images in every engine and at registry:5000: {' '.join(images.references())}")


def _pull_all(engine: Path) -> None:
    for image in images.references():
        engine_client.pull_image(engine, image)


def _describe_node(node: Node) -> str:
    if node.has_engine:
        return "its Docker Engine answers"
    return {REGISTRY: "registries on ports 5000 and 5001 (with password)", CLIENT: "outside client"}[
        node.name
    ]


def _run_parallel(work: Callable[[T], None], items: Iterable[T]) -> None:
    """Do it for all items at the same time; of several failures, the first item's is raised."""
    with ThreadPoolExecutor(max_workers=16) as pool:
        futures = [pool.submit(work, item) for item in items]
        try:
            for future in futures:
                future.result()
        except BaseException:
            pool.shutdown(wait=False, cancel_futures=True)  # what has not begun yet is not wanted any more
            raise


def down(name: str, report: ProgressCallback) -> None:
    """Remove a lab, whole or half-built, with everything it ever made. Raises LabError when there is none."""
    directory = layout.lab_dir(name)
    if not directory.is_dir():
        layout.load(name)  # raises the sentence for it
    # Twice, since a node may have been on its way up at the first look.
    for _ in range(2):
        for node_dir in sorted(path for path in directory.iterdir() if path.is_dir()):
            for process in find_by_cmdline(["-m", "swarmpy.lab.pid1", str(node_dir)]):
                process.kill()
    group = f"swarmpy-lab/{name}"
    wait_until(lambda: cgroups.remove(group), 20, f"control groups of lab {name} stay in use")
    cgroups.remove_parent(group)
    wait_until(
        lambda: _try_rmtree(directory), 20, f"{directory} cannot be removed: something still writes to it"
    )
    layout.clean_up_root()
    report(f"lab {name} is gone")


def down_uninterrupted(name: str, report: ProgressCallback) -> None:
    """The same, also where the one interruption (see interrupts.once) comes in the middle of it."""
    try:
        down(name, report)
    except KeyboardInterrupt:
        if layout.lab_dir(name).is_dir():
            down(name, report)
        raise


def _try_rmtree(directory: Path) -> bool:
    """Remove a folder; False when the last gasp of an Engine made or removed files in it meanwhile."""
    try:
        shutil.rmtree(directory)
    except FileNotFoundError:
        return not directory.exists()
    except OSError as error:
        if error.errno not in (errno.ENOTEMPTY, errno.EBUSY):
            raise
        return False
    return True


def kill(lab: Lab, node: Node, component: str) -> None:
    """kill -9 a node ("node"), or its "engine" or "daemon"."""
    if component == "node":
        nodes.require_running(lab, node)
        switch = nodes.require_running(lab, lab.node(SWITCH))
        if node.name == SWITCH:
            raise LabError("the switch holds the lab together; kill nodes, or take the lab down")
        network.detach_node(node, switch)
        nodes.kill(lab, node)
        network.remove_veth(node, switch)
    else:
        _require_engine_node(node, component)
        nodes.kill_program(lab, node, component)


def start(lab: Lab, node: Node, component: str, *, wrapper: Sequence[str] = ()) -> None:
    """Start a node with all that belongs on it, or its Engine or its daemon. `under`: words before the
    daemon's command line, such as `env NAME=VALUE`."""
    if component == "node":
        switch = nodes.require_running(lab, lab.node(SWITCH))
        network.attach_node(lab, node, nodes.boot(lab, node), switch)
        if node.name == REGISTRY:
            nodes.start_registries(lab, node)
    else:
        _require_engine_node(node, component)
    if node.has_engine and component in ("node", "engine"):
        nodes.start_engine(lab, node)
    if node.has_engine and (component == "daemon" or (component == "node" and lab.cluster)):
        nodes.start_daemon(lab, node, wrapper=wrapper)


def _require_engine_node(node: Node, component: str) -> None:
    if not node.has_engine:
        raise LabError(f"node {node.name} is the lab's {node.role}: it has no {component}")


def partition(
    lab: Lab, names: Sequence[str], others: Sequence[str], *, one_way: bool
) -> list[network.BlockedPath]:
    """Cut nodes off from others (all other managers and workers where none are named)."""
    sources = [lab.node(name).name for name in names]
    targets = [lab.node(name).name for name in others] or [
        node.name for node in lab.members if node.name not in sources
    ]
    if set(sources) & set(targets):
        raise LabError("a node cannot be cut off from itself; name different nodes after --from")
    if not targets:
        raise LabError("there is no other node to cut off from; name some with --from")
    switch = nodes.require_running(lab, lab.node(SWITCH))
    return network.partition(lab, switch, sources, targets, one_way=one_way)


def set_packet_loss(lab: Lab, names: Sequence[str], percent: float) -> None:
    """Lose so many per cent of the frames to and from the nodes, by chance, until `heal`."""
    network.set_packet_loss(
        lab, nodes.require_running(lab, lab.node(SWITCH)), [lab.node(name).name for name in names], percent
    )


def freeze(lab: Lab, node: Node, component: str) -> None:
    """Stop a node's "engine" or "daemon" where it is (SIGSTOP), until `thaw`."""
    _require_engine_node(node, component)
    nodes.signal_program(lab, node, component, signal.SIGSTOP)


def thaw(lab: Lab, node: Node, component: str) -> None:
    """Let it go on."""
    _require_engine_node(node, component)
    nodes.signal_program(lab, node, component, signal.SIGCONT)


def heal(lab: Lab) -> None:
    """Mend all cables."""
    network.heal(lab, nodes.require_running(lab, lab.node(SWITCH)))


def node_command(lab: Lab, node: Node, command: Sequence[str]) -> list[str]:
    """The command line that runs `command` inside the node; run it with nodes.environment()."""
    return nsenter_command(nodes.require_running(lab, node), command)


def run_on_node(
    lab: Lab, node: str, command: Sequence[str], *, timeout: float = 60, text: str | None = None
) -> subprocess.CompletedProcess[str]:
    """Run a command inside a node and return what it said; never raises for its exit status."""
    return subprocess.run(
        node_command(lab, lab.node(node), command),
        check=False,
        capture_output=True,
        text=True,
        timeout=timeout * timeout_scale(),
        input=text,
        env=nodes.environment(),
    )


def shell_exports(lab: Lab, node: Node) -> dict[str, str]:
    """How to talk to a node from outside: variables for the shell."""
    env = {"NODE_ADDR": node.address, "REGISTRY_ADDR": lab.registry}
    if node.has_engine:
        env["ENGINE_HOST"] = f"unix://{nodes.engine_socket(lab, node)}"
        env["SWARMPY_HOST"] = f"unix://{nodes.swarmpy_socket(lab, node)}"
    return env


def status(lab: Lab) -> list[dict[str, str]]:
    """One row per node: name, role, address, and what of it runs ("up", "down" or "-")."""

    def up_or_down(present: Process | Path | None) -> str:
        return "up" if present else "down"

    rows = []
    for node in lab.nodes:
        row = {"node": node.name, "role": node.role, "address": node.address}
        row["state"] = up_or_down(nodes.init_process(lab, node))
        for component in nodes.PROGRAMS:
            row[component] = up_or_down(nodes.find_program(lab, node, component)) if node.has_engine else "-"
        rows.append(row)
    return rows
