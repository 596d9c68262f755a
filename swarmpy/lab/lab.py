"""Lab lifecycle and fault injection across all nodes. Used by the lab CLI and directly by tests."""

import errno
import os
import shutil
import signal
import subprocess
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path

from swarmpy.lab import (
    cgroups,
    cluster,
    delay,
    engine_client,
    engines,
    images,
    layout,
    nat,
    network,
    nodes,
    preflight,
)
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

ProgressCallback = Callable[[str], None]
"""Receives progress messages, one line per call."""


def up(  # noqa: PLR0913 - a keyword for each flag of `lab up`
    name: str,
    report: ProgressCallback,
    *,
    managers: int = 3,
    workers: int = 2,
    with_cluster: bool = True,
    host_link: bool = False,
    balancer: str = "auto",
    owned: bool = False,
    engine_dir: Path | None = None,
    underlay: str = "plain",
    behind_nat: Mapping[str, str] | None = None,
) -> Lab:
    """Create a lab and wait until every node is Ready. On any failure, the lab is removed.

    `owned` means that this process will remove the lab; if it is killed first, the next `up` does.
    `behind_nat` has kinds of NAT by node name. Raises LabError, or KeyboardInterrupt when interrupted.
    """
    if engine_dir is not None:
        engine_dir = Path(os.path.realpath(engine_dir))
    preflight.check_host(engine_dir)
    if engine_dir is not None:
        report(f"using {engines.check(engine_dir, nodes.PRIVATE_DIRS)} from {engine_dir}")
    if balancer == "ipvs":
        preflight.check_ipvs()
    _remove_orphaned_labs(report)
    current = identify(os.getpid())
    owner = (current.pid, current.start_time) if owned else None
    lab = layout.create(
        name,
        managers,
        workers,
        cluster=with_cluster,
        balancer=balancer,
        owner=owner,
        engine_dir=engine_dir,
        underlay=underlay,
        nat=behind_nat,
    )
    try:
        with layout.locked(lab.folder / "lab.json"):
            _bring_up(lab, report, host_link=host_link)
        if with_cluster:
            cluster.bootstrap(lab, report)
    except BaseException:
        with suppress(OSError):  # the output may be closed
            report("setup did not complete: removing the lab")
        down_uninterrupted(name, report)
        raise
    return lab


def _remove_orphaned_labs(report: ProgressCallback) -> None:
    """Remove labs whose owner process has died."""
    for lab in layout.list_labs():
        if lab.owner is not None and not Process(*lab.owner).is_alive():
            with suppress(LabError, OSError):  # another process may be removing it too
                down(lab.name, report)


def _bring_up(lab: Lab, report: ProgressCallback, *, host_link: bool) -> None:
    layout.create_mount_points(nodes.MOUNT_POINTS)
    if lab.engine_dir is not None:
        engines.link_plugins(lab.engine_dir, engines.config_dir(lab))
    driver = nodes.detect_storage_driver(lab.folder)
    if nodes.uses_containerd_store():
        driver = nodes.SNAPSHOTTERS[driver]
    switch_node = lab.node(SWITCH)
    nodes.prepare(lab, switch_node, driver=driver)
    switch = nodes.boot(lab, switch_node)
    network.create_switch(switch, switch_node)
    if host_link:
        report(f"nodes are reachable from this host through {network.create_host_link(lab, switch)}")
    archive = images.build_archive(preflight.find_busybox())

    def bring_up_node(node: Node) -> None:
        if node.nat:
            router = lab.node(node.router)
            nodes.prepare(lab, router, driver=driver)
            nat.create_router(lab, node, nodes.boot(lab, router), switch)
        nodes.prepare(lab, node, driver=driver)
        _boot(lab, node)
        if node.name == REGISTRY:
            nodes.start_registries(lab, node)
            nodes.start_pebble(lab, node)
        if node.has_engine:
            nodes.start_engine(lab, node)
            engine_client.load_image(nodes.engine_socket(lab, node), archive)
        report(f"{node.name:4} {node.address:12} {_describe_node(node)}")

    _run_parallel(bring_up_node, [node for node in lab.nodes if node.role not in ("switch", "router")])
    sockets = [nodes.engine_socket(lab, node) for node in lab.members]
    # Push under the plain name for users, and under library/, where Engines look up unqualified names.
    # One at a time: the registry empties a layer's link file before it rewrites it, and a concurrent push
    # that shares the layer then fails with "provided digest did not match uploaded content".
    for repository in ("registry:5000", "registry:5000/library"):
        for image in images.references():
            engine_client.push_image(sockets[0], image, repository)
    # Pulling records the digest, so that each Engine recognizes `web:1@sha256:...` as the same image.
    _run_parallel(_pull_all, sockets)
    report(f"images loaded into every Engine and registry:5000: {' '.join(images.references())}")


def _uplink(lab: Lab, node: Node) -> Process:
    """Return the init process of the switch or router that the node is plugged into."""
    return nodes.require_running(lab, lab.node(node.router if node.nat else SWITCH))


def _boot(lab: Lab, node: Node) -> None:
    uplink = _uplink(lab, node)
    if node.nat:
        nat.attach_node(node, nodes.boot(lab, node), uplink)
    else:
        network.attach_node(lab, node, nodes.boot(lab, node), uplink)


def _pull_all(engine: Path) -> None:
    for image in images.references():
        engine_client.pull_image(engine, image)


def _describe_node(node: Node) -> str:
    if node.has_engine:
        return "Docker Engine started" + (f", behind {node.nat} NAT" if node.nat else "")
    return {
        REGISTRY: "registries on ports 5000 and 5001 (with password), test CA",
        CLIENT: "external client",
    }[node.name]


def _run_parallel[T](work: Callable[[T], None], items: Iterable[T]) -> None:
    """Run `work` on all items in parallel. If several fail, raise the earliest item's error."""
    with ThreadPoolExecutor(max_workers=16) as pool:
        futures = [pool.submit(work, item) for item in items]
        try:
            for future in futures:
                future.result()
        except BaseException:
            pool.shutdown(wait=False, cancel_futures=True)  # skip work that has not started
            raise


def down(name: str, report: ProgressCallback) -> None:
    """Remove a complete or partial lab and all its resources. Raises LabError if it does not exist."""
    directory = layout.lab_dir(name)
    if not directory.is_dir():
        layout.load(name)  # raises the "not found" error
    group = f"swarmpy-lab/{name}"
    # Two passes, since a node may still have been booting during the first.
    for _ in range(2):
        for node_dir in sorted(path for path in directory.iterdir() if path.is_dir()):
            for process in find_by_cmdline(["-m", "swarmpy.lab.pid1", str(node_dir)]):
                process.kill(partial(cgroups.thaw, f"{group}/{node_dir.name}"))

    def remove_cgroups() -> bool:
        cgroups.thaw(group)  # an init process whose earlier kill failed has no command line any more
        return cgroups.remove(group)

    wait_until(remove_cgroups, 20, f"the cgroups of lab {name} are still in use")
    cgroups.remove_parent(group)
    wait_until(
        lambda: _try_rmtree(directory), 20, f"cannot remove {directory}: a process is still writing to it"
    )
    layout.clean_up_root()
    report(f"lab {name} removed")


def down_uninterrupted(name: str, report: ProgressCallback) -> None:
    """Like `down`, but finish the removal before re-raising a KeyboardInterrupt."""
    try:
        down(name, report)
    except KeyboardInterrupt:
        if layout.lab_dir(name).is_dir():
            down(name, report)
        raise


def _try_rmtree(directory: Path) -> bool:
    """Remove a directory tree. Returns False if an exiting Engine modified it concurrently."""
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
    """Send SIGKILL to `component`: the whole "node", or its "engine" or "daemon"."""
    if component == "node":
        nodes.require_running(lab, node)
        _refuse_router(node, "kill")
        switch = _uplink(lab, node)
        if node.name == SWITCH:
            raise LabError(
                "cannot kill the switch, which connects all nodes; kill another node or run `swarmpy "
                "lab down`"
            )
        network.detach_node(node, switch)
        nodes.kill(lab, node)
        network.remove_veth(node, switch)
    else:
        _require_engine_node(node, component)
        nodes.kill_program(lab, node, component)


def start(lab: Lab, node: Node, component: str, *, wrapper: Sequence[str] = ()) -> None:
    """Start `component`: the "node" with all its programs, or only its "engine" or "daemon".

    `wrapper`, such as `env NAME=VALUE`, is prepended to the daemon's command line.
    """
    if component == "node":
        _refuse_router(node, "start")
        _boot(lab, node)
        if node.name == REGISTRY:
            nodes.start_registries(lab, node)
            nodes.start_pebble(lab, node)
    else:
        _require_engine_node(node, component)
    if node.has_engine and component in ("node", "engine"):
        nodes.start_engine(lab, node)
    if node.has_engine and (component == "daemon" or (component == "node" and lab.cluster)):
        nodes.start_daemon(lab, node, wrapper=wrapper)


def _require_engine_node(node: Node, component: str) -> None:
    if not node.has_engine:
        raise LabError(f"node {node.name} is the lab's {node.role}: it has no {component}")


def _refuse_router(node: Node, verb: str) -> None:
    if node.role == "router":
        raise LabError(f"cannot {verb} the router {node.name}; name the node behind it")


def _ports(lab: Lab, names: Sequence[str], verb: str) -> list[str]:
    """Return `names` after checking that each has a port on the switch. Raises LabError."""
    for name in names:
        _refuse_router(lab.node(name), verb)
    return list(names)


def partition(
    lab: Lab, names: Sequence[str], others: Sequence[str], *, one_way: bool
) -> list[network.BlockedPath]:
    """Partition `names` from `others`, which defaults to all other managers and workers."""
    sources = _ports(lab, names, "partition")
    targets = _ports(lab, others, "partition") or [
        node.name for node in lab.members if node.name not in sources
    ]
    if set(sources) & set(targets):
        raise LabError("cannot partition a node from itself; list different nodes after --from")
    if not targets:
        raise LabError("no other node to partition from; list nodes with --from")
    switch = nodes.require_running(lab, lab.node(SWITCH))
    return network.partition(lab, switch, sources, targets, one_way=one_way)


def set_packet_loss(lab: Lab, names: Sequence[str], percent: float) -> None:
    """Randomly drop `percent` percent of the frames to and from the nodes, until `heal`."""
    network.set_packet_loss(
        lab, nodes.require_running(lab, lab.node(SWITCH)), [lab.node(name).name for name in names], percent
    )


def add_delay(lab: Lab, names: Sequence[str], milliseconds: float, loss_percent: float = 0) -> None:
    """Delay the frames to and from the nodes and drop `loss_percent` percent of them, until `heal`."""
    if not 0 <= milliseconds <= delay.MAX_MILLISECONDS:
        raise LabError(f"the delay must be 0 to {delay.MAX_MILLISECONDS} ms, not {milliseconds:g}")
    if not 0 <= loss_percent <= 100:
        raise LabError(f"the loss must be 0 to 100 percent, not {loss_percent:g}")
    if SWITCH in names:
        raise LabError("cannot delay the switch; list the nodes whose links to delay")
    preflight.check_delay()
    switch = nodes.require_running(lab, lab.node(SWITCH))
    with layout.locked(lab.folder / "lab.json"):
        for name in _ports(lab, names, "delay"):
            delay.add(lab, lab.node(name), switch, milliseconds, loss_percent)


def change_address(lab: Lab, node: Node) -> str:
    """Give the NAT router of `node` another public address, and return it."""
    if not node.nat:
        raise LabError(f"node {node.name} is not behind NAT; create the lab with `swarmpy lab up --nat NODE`")
    return nat.change_address(lab, node, _uplink(lab, node))


def freeze(lab: Lab, node: Node, component: str) -> None:
    """Suspend a node's "engine" or "daemon" with SIGSTOP, until `thaw`."""
    _require_engine_node(node, component)
    nodes.signal_program(lab, node, component, signal.SIGSTOP)


def thaw(lab: Lab, node: Node, component: str) -> None:
    """Resume a frozen program with SIGCONT."""
    _require_engine_node(node, component)
    nodes.signal_program(lab, node, component, signal.SIGCONT)


def heal(lab: Lab) -> None:
    """Remove all partitions, packet loss and delays."""
    switch = nodes.require_running(lab, lab.node(SWITCH))
    network.heal(lab, switch)
    for node in lab.nodes:
        delay.remove(lab, node, switch)


def node_command(lab: Lab, node: Node, command: Sequence[str]) -> list[str]:
    """Return the command line that runs `command` inside the node. Run it with `nodes.environment(lab)`."""
    return nsenter_command(nodes.require_running(lab, node), command)


def run_on_node(
    lab: Lab, node: str, command: Sequence[str], *, timeout: float = 60, text: str | None = None
) -> subprocess.CompletedProcess[str]:
    """Run a command inside a node and capture its output. A non-zero exit status does not raise."""
    return subprocess.run(
        node_command(lab, lab.node(node), command),
        check=False,
        capture_output=True,
        text=True,
        timeout=timeout * timeout_scale(),
        input=text,
        env=nodes.environment(lab),
    )


def shell_exports(lab: Lab, node: Node) -> dict[str, str]:
    """Return the environment variables for connecting to a node from the host."""
    env = {"NODE_ADDR": nat.public_address(lab, node), "REGISTRY_ADDR": lab.registry}
    if node.has_engine:
        env["ENGINE_HOST"] = f"unix://{nodes.engine_socket(lab, node)}"
        env["SWARMPY_HOST"] = f"unix://{nodes.swarmpy_socket(lab, node)}"
    return env


def status(lab: Lab) -> list[dict[str, str]]:
    """Return a row per node: name, role, address and each component's state ("up", "down" or "-")."""

    def up_or_down(present: Process | Path | None) -> str:
        return "up" if present else "down"

    public = {node.router: nat.public_address(lab, node) for node in lab.members if node.nat}
    rows = []
    for node in lab.nodes:
        row = {"node": node.name, "role": node.role, "address": public.get(node.name, node.local_address)}
        row["state"] = up_or_down(nodes.init_process(lab, node))
        for component in nodes.PROGRAMS:
            row[component] = up_or_down(nodes.find_program(lab, node, component)) if node.has_engine else "-"
        rows.append(row)
    return rows
