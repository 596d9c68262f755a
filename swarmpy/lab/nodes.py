"""One node's life: booting it, its programs (Engine, swarmpy daemon, registry), killing and starting them.

What belongs here: what runs on a node and how. What does not: the lab as a whole (lab.py) and its cables
(network.py).
"""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

import swarmpy
from swarmpy.lab import cgroups, engine_client, layout
from swarmpy.lab.errors import LabError
from swarmpy.lab.layout import Lab, Node
from swarmpy.lab.processes import Process, log_tail, read_pid_file, run, spawn, wait_until, write_pid_file

PROGRAMS = ("engine", "daemon")
MOUNT_POINTS = ("/var/lib/docker", "/var/lib/swarmpy")
_BCRYPT = "$2y$05$CCCCCCCCCCCCCCCCCCCCC..gW2XyDCKbuE5UXrgvB9KCQKDwf/Sui"
"""Of layout.LOCKED_REGISTRY_PASSWORD: the registry reads no other kind of hash."""


def init_process(lab: Lab, node: Node) -> Process | None:
    """The node's first process, if the node is up."""
    return read_pid_file(lab.node_dir(node) / "pid")


def require_running(lab: Lab, node: Node) -> Process:
    """The node's first process. Raises LabError when the node is down."""
    init = init_process(lab, node)
    if init is None and node.name == layout.SWITCH:
        raise LabError(
            f"the switch of lab {lab.name} is down, as after a restart of this machine: "
            f"remove the lab with `swarmpy lab down --name {lab.name}` and make it anew"
        )
    if init is None:
        raise LabError(
            f"node {node.name} of lab {lab.name} is down; "
            f"`swarmpy lab start {node.name} --name {lab.name}` starts it"
        )
    return init


def engine_socket(lab: Lab, node: Node) -> Path:
    """The node's Engine, as a socket that works from outside."""
    return lab.node_dir(node) / "sockets" / "docker.sock"


def swarmpy_socket(lab: Lab, node: Node) -> Path:
    """The node's swarmpy daemon, as a socket that works from outside."""
    return lab.node_dir(node) / "sockets" / "swarmpy" / "swarmpy.sock"


def log_path(lab: Lab, node: Node, component: str) -> Path:
    """Where a program of the node writes its output."""
    return lab.node_dir(node) / "log" / f"{component}.log"


def environment() -> dict[str, str]:
    """For whatever runs in a node: swarmpy first on the path, nothing that points at another cluster, or at a
    proxy, which no node reaches."""
    excluded_prefixes = ("SWARMPY_", "DOCKER_")
    env = {
        k: v
        for k, v in os.environ.items()
        if not (k.startswith(excluded_prefixes) or k.lower().endswith("_proxy"))
    }
    system = env.get("PATH", "/usr/bin:/bin")
    env["PATH"] = f"{Path(sys.executable).parent}:{system}:/usr/sbin:/sbin"
    env["PYTHONPATH"] = str(Path(swarmpy.__file__).parent.parent)
    return env


# ---------------------------------------------------------------- the node


def prepare(lab: Lab, node: Node, *, driver: str) -> None:
    """Make the node's folder: its own /etc and data folders, and what its first process must know."""
    node_dir = lab.node_dir(node)
    for part in ("log", "sockets/swarmpy", "docker", "swarmpy"):
        (node_dir / part).mkdir(parents=True, mode=0o700)
    run(["cp", "-a", "--reflink=auto", "/etc", str(node_dir / "etc")])
    _write(node_dir / "etc/resolv.conf", "nameserver 127.0.0.1\n")
    _write(node_dir / "etc/hostname", f"{node.name}\n")
    names = [f"{other.address} {other.name}" for other in lab.nodes]
    names.append(f"{lab.node(layout.REGISTRY).address} registry")
    _write(node_dir / "etc/hosts", "\n".join(["127.0.0.1 localhost", *names]) + "\n")
    if node.has_engine:
        _write(node_dir / "etc/docker/daemon.json", json.dumps(_engine_config(lab, driver), indent=1))
    binds = [
        [str(node_dir / "etc"), "/etc"],
        [str(node_dir / "docker"), "/var/lib/docker"],
        [str(node_dir / "swarmpy"), "/var/lib/swarmpy"],
        [str(node_dir / "sockets" / "swarmpy"), "/run/swarmpy"],
    ]
    boot = {"hostname": node.name, "cgroup": _cgroup(lab, node), "binds": binds}
    _write(node_dir / "boot.json", json.dumps(boot, indent=1))


def boot(lab: Lab, node: Node) -> Process:
    """Start the node's first process in fresh namespaces; as after power-on, nothing else runs yet."""
    if init_process(lab, node) is not None:
        raise LabError(f"node {node.name} of lab {lab.name} runs already")
    node_dir = lab.node_dir(node)
    wait_until(lambda: cgroups.remove(_cgroup(lab, node)), 10, f"groups of {node.name} are in use")
    for stale in (node_dir / "sockets").rglob("*.sock"):
        stale.unlink()
    result = subprocess.run(
        [sys.executable, "-m", "swarmpy.lab.pid1", str(node_dir)],
        check=False,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        env=environment(),
    )
    init = init_process(lab, node)
    if result.returncode or init is None:
        raise LabError(f"node {node.name} did not boot: {result.stderr.strip()}")
    return init


def kill(lab: Lab, node: Node) -> None:
    """Power off: kill -9 the first process, and with it all that runs in the node."""
    require_running(lab, node).kill()


def _cgroup(lab: Lab, node: Node) -> str:
    return f"{lab.cgroup}/{node.name}"


def _write(path: Path, text: str) -> None:
    # A copy of this machine's /etc holds links: resolv.conf into a /run that the node does not have, maybe
    # docker/ into a folder of this machine's own Engine.
    for link in (path.parent, path):
        if link.is_symlink():
            link.unlink()
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


# ---------------------------------------------------------------- its programs


def find_program(lab: Lab, node: Node, component: str) -> Process | None:
    """The node's running Engine, daemon or registry."""
    return read_pid_file(lab.node_dir(node) / f"{component}.pid")


def start_engine(lab: Lab, node: Node) -> None:
    """Start the node's Docker Engine and wait until it answers."""
    socket = engine_socket(lab, node)
    command = ["dockerd", "-H", "unix:///run/docker.sock", "-H", f"unix://{socket}"]
    _start_program(lab, node, "engine", [*command, "--pidfile", "/run/docker.pid"], socket)


def start_daemon(lab: Lab, node: Node, *, wrapper: Sequence[str] = ()) -> None:
    """Start the node's swarmpy daemon and wait until it answers. `under`: words before its command line."""
    command = [*wrapper, sys.executable, "-m", "swarmpy", "daemon", "--state-dir", "/var/lib/swarmpy"]
    command += ["--socket", "/run/swarmpy/swarmpy.sock", "--engine", "unix:///run/docker.sock"]
    command += ["--balancer", lab.balancer]
    _start_program(lab, node, "daemon", command, swarmpy_socket(lab, node))


def start_registries(lab: Lab, node: Node) -> None:
    """Start the open registry and the one that asks for a password; both serve the same images."""
    node_dir = lab.node_dir(node)
    _write(node_dir / "users", f"{layout.AUTH_REGISTRY_USER}:{_BCRYPT}\n")
    for component, port, auth in (
        ("registry", layout.REGISTRY_PORT, None),
        ("locked-registry", layout.AUTH_REGISTRY_PORT, node_dir / "users"),
    ):
        settings = {
            "version": 0.1,
            "storage": {
                "filesystem": {"rootdirectory": str(node_dir / "images")},
                "delete": {"enabled": True},
            },
            "http": {"addr": f"{node.address}:{port}"},
            "log": {"level": "warn"},
        }
        if auth is not None:
            settings["auth"] = {"htpasswd": {"realm": "lab", "path": str(auth)}}
        _write(node_dir / f"{component}.yml", json.dumps(settings))  # JSON is YAML
        _start_program(
            lab, node, component, ["docker-registry", "serve", str(node_dir / f"{component}.yml")], None
        )


def kill_program(lab: Lab, node: Node, component: str) -> None:
    """kill -9 one program of the node; what it had started lives on."""
    require_running(lab, node)
    process = find_program(lab, node, component)
    if process is None:
        raise LabError(f"the {component} of node {node.name} does not run")
    process.kill()


def signal_program(lab: Lab, node: Node, component: str, signum: signal.Signals) -> None:
    """Send one program of the node a signal. Raises LabError where it does not run."""
    process = find_program(lab, node, component)
    if process is None:
        raise LabError(f"the {component} of node {node.name} does not run")
    os.kill(process.pid, signum)


def _start_program(lab: Lab, node: Node, component: str, command: list[str], socket: Path | None) -> None:
    init = require_running(lab, node)
    if find_program(lab, node, component) is not None:
        raise LabError(f"the {component} of node {node.name} runs already")
    log = log_path(lab, node, component)
    procs_files = cgroups.procs_files(_cgroup(lab, node))
    process = spawn(init, command, log=log, procs=procs_files, env=environment())
    write_pid_file(lab.node_dir(node) / f"{component}.pid", process)
    if socket is None:
        return
    message = f"the {component} of node {node.name} does not answer on its socket"
    try:
        wait_until(lambda: not process.is_alive() or engine_client.ping(socket), 60, message)
    except LabError as error:
        raise LabError(f"{error}; its last words: {log_tail(log)}") from None
    if not process.is_alive():
        raise LabError(f"the {component} of node {node.name} ended at once: {log_tail(log)}")


def _engine_config(lab: Lab, driver: str) -> Mapping[str, object]:
    registry = lab.node(layout.REGISTRY).address
    ports = (layout.REGISTRY_PORT, layout.AUTH_REGISTRY_PORT)
    return {
        "data-root": "/var/lib/docker",
        "exec-root": "/run/docker",
        "exec-opts": ["native.cgroupdriver=cgroupfs"],
        "storage-driver": driver,
        "live-restore": True,
        "userland-proxy": False,
        # Plain names (web:1) are found in the lab's registry, as they would be on the public one.
        "registry-mirrors": [f"http://{lab.registry}"],
        "insecure-registries": [f"{host}:{port}" for host in (registry, "registry") for port in ports],
    }


def detect_storage_driver(directory: Path) -> str:
    """overlay2 where the lab's file system can carry it, else vfs (slower, works everywhere)."""
    probe = directory / "probe"
    for part in ("lower", "upper", "work", "merged"):
        (probe / part).mkdir(parents=True)
    options = f"lowerdir={probe}/lower,upperdir={probe}/upper,workdir={probe}/work"
    command = ["unshare", "-m", "mount", "-t", "overlay", "overlay", "-o", options, f"{probe}/merged"]
    works = subprocess.run(command, check=False, capture_output=True).returncode == 0
    shutil.rmtree(probe)
    return "overlay2" if works else "vfs"
