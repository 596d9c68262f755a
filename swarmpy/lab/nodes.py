"""Lifecycle of one lab node and its programs: Docker Engine, swarmpy daemon and registry."""

import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

import swarmpy
from swarmpy.lab import cgroups, engine_client, engines, layout, pebble
from swarmpy.lab.errors import LabError
from swarmpy.lab.layout import Lab, Node
from swarmpy.lab.processes import Process, log_tail, read_pid_file, run, spawn, wait_until, write_pid_file

PROGRAMS = ("engine", "daemon")
MOUNT_POINTS = ("/var/lib/docker", "/var/lib/swarmpy", "/var/log/swarmpy")
PRIVATE_DIRS = (*MOUNT_POINTS, "/run", "/proc", "/sys")
"""Directories in which a node does not see the host's files."""
IMAGE_STORE_VARIABLE = "SWARMPY_LAB_IMAGE_STORE"
SNAPSHOTTERS = {"overlay2": "overlayfs", "vfs": "native"}
"""What the containerd image store calls each storage driver."""
_BCRYPT = "$2y$05$CCCCCCCCCCCCCCCCCCCCC..gW2XyDCKbuE5UXrgvB9KCQKDwf/Sui"
"""bcrypt hash of `layout.AUTH_REGISTRY_PASSWORD`. The registry supports no other hash."""


def init_process(lab: Lab, node: Node) -> Process | None:
    """Return the node's init process, or None if the node is down."""
    return read_pid_file(lab.node_dir(node) / "pid")


def require_running(lab: Lab, node: Node) -> Process:
    """Return the node's init process. Raises LabError if the node is down."""
    init = init_process(lab, node)
    if init is None and node.name == layout.SWITCH:
        raise LabError(
            f"the switch of lab {lab.name} is down, for example after a host reboot: remove the lab "
            f"with `swarmpy lab down --name {lab.name}` and create it again"
        )
    if init is None:
        raise LabError(
            f"node {node.name} of lab {lab.name} is down; start it with `swarmpy lab start {node.name} "
            f"--name {lab.name}`"
        )
    return init


def engine_socket(lab: Lab, node: Node) -> Path:
    """Return the host path of the node's Engine socket."""
    return lab.node_dir(node) / "sockets" / "docker.sock"


def swarmpy_socket(lab: Lab, node: Node) -> Path:
    """Return the host path of the node's swarmpy socket."""
    return lab.node_dir(node) / "sockets" / "swarmpy" / "swarmpy.sock"


def log_path(lab: Lab, node: Node, component: str) -> Path:
    """Return the log path of one of the node's programs."""
    return lab.node_dir(node) / "log" / f"{component}.log"


def environment(lab: Lab | None = None) -> dict[str, str]:
    """Return the environment for processes in a node.

    Puts swarmpy first on PATH, then the Engine of `lab`, and drops variables that point to another cluster or
    to a proxy, which nodes cannot reach.
    """
    excluded_prefixes = ("SWARMPY_", "DOCKER_")
    env = {
        k: v
        for k, v in os.environ.items()
        if not (k.startswith(excluded_prefixes) or k.lower().endswith("_proxy"))
    }
    if lab is not None:
        env |= engines.variables(lab)
    system = env.get("PATH", "/usr/bin:/bin")
    env["PATH"] = f"{Path(sys.executable).parent}:{system}:/usr/sbin:/sbin"
    env["PYTHONPATH"] = str(Path(swarmpy.__file__).parent.parent)
    return env


# ---------------------------------------------------------------- node lifecycle


def prepare(lab: Lab, node: Node, *, driver: str) -> None:
    """Create the node's directory with a private /etc, data directories and boot.json."""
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
        [str(node_dir / "log"), "/var/log/swarmpy"],
        [str(node_dir / "sockets" / "swarmpy"), "/run/swarmpy"],
    ]
    boot = {"hostname": node.name, "cgroup": _cgroup(lab, node), "binds": binds}
    _write(node_dir / "boot.json", json.dumps(boot, indent=1))


def boot(lab: Lab, node: Node) -> Process:
    """Start the node's init process in new namespaces. No other program is started."""
    if init_process(lab, node) is not None:
        raise LabError(f"node {node.name} of lab {lab.name} is already running")
    node_dir = lab.node_dir(node)
    wait_until(lambda: cgroups.remove(_cgroup(lab, node)), 10, f"the cgroups of {node.name} are still in use")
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
    """Simulate power loss: SIGKILL the init process, which kills every process in the node."""
    require_running(lab, node).kill(lambda: cgroups.thaw(_cgroup(lab, node)))


def _cgroup(lab: Lab, node: Node) -> str:
    return f"{lab.cgroup}/{node.name}"


def _write(path: Path, text: str) -> None:
    # The copied /etc may contain symlinks: resolv.conf into a /run that the node lacks, or docker/ into the
    # host Engine's directory.
    for link in (path.parent, path):
        if link.is_symlink():
            link.unlink()
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


# ---------------------------------------------------------------- programs


def find_program(lab: Lab, node: Node, component: str) -> Process | None:
    """Return the node's Engine, daemon or registry process, or None if it is not running."""
    return read_pid_file(lab.node_dir(node) / f"{component}.pid")


def start_engine(lab: Lab, node: Node) -> None:
    """Start the node's Docker Engine and wait until it responds."""
    socket = engine_socket(lab, node)
    command = ["dockerd", "-H", "unix:///run/docker.sock", "-H", f"unix://{socket}"]
    start_program(lab, node, "engine", [*command, "--pidfile", "/run/docker.pid"], socket)


def start_daemon(lab: Lab, node: Node, *, wrapper: Sequence[str] = (), options: Sequence[str] = ()) -> None:
    """Start the node's swarmpy daemon and wait until it responds. `wrapper` is prepended to its command
    line, and `options` are appended.
    """
    command = [*wrapper, sys.executable, "-m", "swarmpy", "daemon", "--state-dir", "/var/lib/swarmpy"]
    command += ["--socket", "/run/swarmpy/swarmpy.sock", "--engine", "unix:///run/docker.sock"]
    command += ["--balancer", lab.balancer, *options]
    start_program(lab, node, "daemon", command, swarmpy_socket(lab, node))


def start_registries(lab: Lab, node: Node) -> None:
    """Start the unauthenticated and the password-protected registry. Both serve the same images."""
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
        _write(node_dir / f"{component}.yml", json.dumps(settings))  # JSON is valid YAML
        start_program(
            lab, node, component, ["docker-registry", "serve", str(node_dir / f"{component}.yml")], None
        )


def start_pebble(lab: Lab, node: Node, lifetime: int = pebble.LIFETIME) -> None:
    """Start the test CA and its DNS server, replacing any that run. `lifetime` is in seconds."""
    for component, command in pebble.of_lab(lab).prepare(lifetime).items():
        if (process := find_program(lab, node, component)) is not None:
            process.kill()
        start_program(lab, node, component, command, None)


def kill_program(lab: Lab, node: Node, component: str) -> None:
    """Send SIGKILL to one of the node's programs. Its children keep running."""
    require_running(lab, node)
    process = find_program(lab, node, component)
    if process is None:
        raise LabError(f"the {component} of node {node.name} is not running")
    process.kill()


def signal_program(lab: Lab, node: Node, component: str, signum: signal.Signals) -> None:
    """Send a signal to one of the node's programs. Raises LabError if it is not running."""
    process = find_program(lab, node, component)
    if process is None:
        raise LabError(f"the {component} of node {node.name} is not running")
    os.kill(process.pid, signum)


def start_program(lab: Lab, node: Node, component: str, command: list[str], socket: Path | None) -> None:
    """Start a program in the node, and wait until it responds on `socket`, if it has one."""
    init = require_running(lab, node)
    if find_program(lab, node, component) is not None:
        raise LabError(f"the {component} of node {node.name} is already running")
    log = log_path(lab, node, component)
    procs_files = cgroups.procs_files(_cgroup(lab, node))
    process = spawn(init, command, log=log, procs=procs_files, env=environment(lab))
    write_pid_file(lab.node_dir(node) / f"{component}.pid", process)
    if socket is None:
        return
    message = f"the {component} of node {node.name} is not responding on its socket"
    try:
        wait_until(lambda: not process.is_alive() or engine_client.ping(socket), 60, message)
    except LabError as error:
        raise LabError(f"{error}; last log lines: {log_tail(log)}") from None
    if not process.is_alive():
        raise LabError(f"the {component} of node {node.name} exited during startup: {log_tail(log)}")


def _engine_config(lab: Lab, driver: str) -> Mapping[str, object]:
    registry = lab.node(layout.REGISTRY).address
    ports = (layout.REGISTRY_PORT, layout.AUTH_REGISTRY_PORT)
    return {
        "data-root": "/var/lib/docker",
        "exec-root": "/run/docker",
        "exec-opts": ["native.cgroupdriver=cgroupfs"],
        "storage-driver": driver,
        "features": {"containerd-snapshotter": driver in SNAPSHOTTERS.values()},
        "live-restore": True,
        "userland-proxy": False,
        # Unqualified names (web:1) resolve to the lab's registry instead of Docker Hub.
        "registry-mirrors": [f"http://{lab.registry}"],
        "insecure-registries": [f"{host}:{port}" for host in (registry, "registry") for port in ports],
    }


def uses_containerd_store() -> bool:
    """Return whether new Engines get the containerd image store, as Engine 29 does. Raises LabError."""
    store = os.environ.get(IMAGE_STORE_VARIABLE) or "classic"
    if store not in ("classic", "containerd"):
        raise LabError(f"invalid {IMAGE_STORE_VARIABLE} {store!r}: use classic or containerd")
    return store == "containerd"


def detect_storage_driver(directory: Path) -> str:
    """Return overlay2 if the lab's file system supports it, otherwise the slower vfs."""
    probe = directory / "probe"
    for part in ("lower", "upper", "work", "merged"):
        (probe / part).mkdir(parents=True)
    options = f"lowerdir={probe}/lower,upperdir={probe}/upper,workdir={probe}/work"
    command = ["unshare", "-m", "mount", "-t", "overlay", "overlay", "-o", options, f"{probe}/merged"]
    works = subprocess.run(command, check=False, capture_output=True).returncode == 0
    shutil.rmtree(probe)
    return "overlay2" if works else "vfs"
