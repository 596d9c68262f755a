"""The `swarmpy lab` CLI: arguments, progress output and exit codes."""

import argparse
import os
import shlex
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path

from swarmpy.cli.parser.argparse_errors import DockerStyleParser
from swarmpy.lab import cluster, interrupts, layout, network, nodes, preflight
from swarmpy.lab import lab as labs
from swarmpy.lab.errors import LabError

_EPILOG = """\
A lab is a complete cluster on this host. Each node is a set of namespaces. Managers (m1..) and workers (w1..)
run their own Docker Engine and swarmpy daemon. There is also a registry r1 (registry:5000, and registry:5001
with a password) and an external client c1. Preloaded images: busybox, sleeper, web:1, web:2.
Timeouts grow automatically on a slow host; SWARMPY_LAB_PATIENCE=10 multiplies them by 10.
"""


def main(argv: list[str]) -> int:
    """Run one lab command and return the exit status."""
    parser = _build_parser()
    args = parser.parse_args(argv)
    if args.verb is None:
        parser.error("the following arguments are required: VERB")
    verb: Callable[[argparse.Namespace], int] = args.verb
    try:
        return verb(args)
    except LabError as error:
        print(f"swarmpy lab: {error}", file=sys.stderr)
        return 1
    except PermissionError as error:
        hint = f": labs are owned by root; {preflight.SUDO_HINT}" if os.geteuid() else ""
        print(f"swarmpy lab: permission denied for {error.filename}{hint}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        print("swarmpy lab: interrupted", file=sys.stderr)
        return 130


def _build_parser() -> DockerStyleParser:
    parser = DockerStyleParser(
        prog="swarmpy lab",
        description="Run clusters on this host, for experiments and tests.",
        epilog=_EPILOG,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.set_defaults(verb=None)  # required, but checked later so that a bad flag is reported first
    subparsers = parser.add_subparsers(metavar="VERB")

    def add(name: str, verb: Callable[[argparse.Namespace], int], text: str) -> argparse.ArgumentParser:
        sub = subparsers.add_parser(name, help=text, description=text)
        sub.add_argument("--name", default=layout.DEFAULT_NAME, help="lab name (default: %(default)s)")
        sub.set_defaults(verb=verb)
        return sub

    _add_up_flags(add("up", _up, "create a lab and wait until every node is Ready"))
    add("down", _down, "remove a lab and all its resources")
    add("status", _status, "show the state of each node")
    execute = add("exec", _exec, "run a command inside a node: exec NODE -- CMD...")
    execute.add_argument("node", metavar="NODE")
    execute.add_argument("command", nargs=argparse.REMAINDER, metavar="-- CMD")
    env = add("env", _env, "print shell exports for connecting to a node: eval $(swarmpy lab env m1)")
    env.add_argument("node", metavar="NODE")
    for name, verb, text in (
        ("kill", _kill, "kill -9 a node, or one program on it"),
        ("start", _start, "start a killed node, or one program on it"),
    ):
        sub = add(name, verb, text)
        sub.add_argument("node", metavar="NODE")
        sub.add_argument(
            "--what", choices=("node", *nodes.PROGRAMS), default="node", help="default: %(default)s"
        )
    partition = add("partition", _partition, "partition nodes from other nodes")
    partition.add_argument("nodes", nargs="+", metavar="NODE")
    partition.add_argument(
        "--from",
        dest="others",
        nargs="+",
        default=[],
        metavar="NODE",
        help="the other side of the partition (default: all other managers and workers)",
    )
    partition.add_argument(
        "--one-way", action="store_true", help="drop only traffic sent by the NODE arguments"
    )
    _add_delay_flags(add("delay", _delay, "delay and drop the packets to and from nodes"))
    add("heal", _heal, "remove all partitions and delays")
    add("readdress", _readdress, "change the public address of a node behind NAT").add_argument(
        "node", metavar="NODE"
    )
    return parser


def _add_delay_flags(delay: argparse.ArgumentParser) -> None:
    delay.add_argument("nodes", nargs="+", metavar="NODE")
    delay.add_argument("--ms", type=float, required=True, metavar="N", help="milliseconds in each direction")
    delay.add_argument(
        "--loss", type=float, default=0, metavar="PERCENT", help="in each direction (default: 0)"
    )


def _add_up_flags(up: argparse.ArgumentParser) -> None:
    up.add_argument("--managers", type=int, default=3, metavar="N", help="default: %(default)s")
    up.add_argument("--workers", type=int, default=2, metavar="N", help="default: %(default)s")
    up.add_argument(
        "--no-cluster", action="store_true", help="start only the Docker Engines, without swarmpy"
    )
    up.add_argument("--host-link", action="store_true", help="make node addresses reachable from this host")
    up.add_argument(
        "--balancer",
        choices=layout.BALANCERS,
        default="auto",
        help="load balancer for services (default: %(default)s, see swarmpy daemon --help)",
    )
    up.add_argument(
        "--engine-dir",
        type=Path,
        metavar="DIR",
        help="run the Docker Engine, docker CLI and plugins unpacked in DIR (default: the host's)",
    )
    up.add_argument(
        "--underlay",
        choices=layout.UNDERLAYS,
        default="plain",
        help="what carries the overlays (default: %(default)s, see swarmpy init --help)",
    )
    up.add_argument(
        "--nat",
        metavar="NODE[=KIND],...",
        help="put each of these nodes behind a NAT router of its own. KIND is plain (the default for "
        "workers), random (random ports, which defeat hole punching) or 1:1 (managers)",
    )


def _progress_printer() -> Callable[[str], None]:
    started = time.monotonic()
    lock = threading.Lock()

    def report(line: str) -> None:
        with lock:
            print(f"[{time.monotonic() - started:5.1f}s] {line}", file=sys.stderr, flush=True)

    return report


def _up(args: argparse.Namespace) -> int:
    if args.no_cluster and args.underlay != "plain":
        raise LabError("--underlay is a setting of the cluster; omit it or --no-cluster")
    interrupts.install_handlers()
    lab = labs.up(
        args.name,
        _progress_printer(),
        managers=args.managers,
        workers=args.workers,
        with_cluster=not args.no_cluster,
        host_link=args.host_link,
        balancer=args.balancer,
        engine_dir=args.engine_dir,
        underlay=args.underlay,
        behind_nat=None if args.nat is None else layout.parse_nat(args.nat),
    )
    if lab.cluster:
        cluster.use_pebble(lab)
    flag = "" if lab.name == layout.DEFAULT_NAME else f" --name {lab.name}"
    print(f"lab {lab.name} is up. Try:")
    if lab.cluster:
        print(f"  swarmpy lab exec{flag} m1 -- swarmpy node ls")
    print(f"  swarmpy lab status{flag}")
    print(f"  swarmpy lab down{flag}")
    return 0


def _down(args: argparse.Namespace) -> int:
    labs.down(args.name, _progress_printer())
    return 0


def _status(args: argparse.Namespace) -> int:
    lab = layout.load(args.name)
    columns = ("node", "role", "address", "state", "engine", "daemon")
    print("".join(f"{column.upper():<14}" for column in columns).rstrip())
    for row in labs.status(lab):
        print("".join(f"{row[column]:<14}" for column in columns).rstrip())
    for source, target in network.blocked_paths(lab):
        print(f"blocked: {source} -> {target}")
    if (switch := nodes.init_process(lab, lab.node(layout.SWITCH))) is not None:
        for node in lab.nodes:
            if network.is_delayed(node, switch):
                print(f"delayed: {node.name}")
    return 0


def _exec(args: argparse.Namespace) -> int:
    argv = args.command[1:] if args.command[:1] == ["--"] else args.command
    if not argv:
        raise LabError("no command given; usage: swarmpy lab exec NODE -- CMD...")
    if argv[0].startswith("-"):
        raise LabError(f"flag {argv[0]} must come before the node name: exec --name LAB NODE -- CMD...")
    lab = layout.load(args.name)
    command = labs.node_command(lab, lab.node(args.node), argv)
    sys.stdout.flush()
    os.execvpe(command[0], command, nodes.environment(lab))  # noqa: S606 - hands over the terminal and signals


def _env(args: argparse.Namespace) -> int:
    lab = layout.load(args.name)
    for key, value in labs.shell_exports(lab, lab.node(args.node)).items():
        print(f"export {key}={shlex.quote(value)}")
    return 0


def _kill(args: argparse.Namespace) -> int:
    lab = layout.load(args.name)
    labs.kill(lab, lab.node(args.node), args.what)
    return 0


def _start(args: argparse.Namespace) -> int:
    lab = layout.load(args.name)
    labs.start(lab, lab.node(args.node), args.what)
    return 0


def _partition(args: argparse.Namespace) -> int:
    lab = layout.load(args.name)
    for source, target in labs.partition(lab, args.nodes, args.others, one_way=args.one_way):
        print(f"blocked: {source} -> {target}")
    return 0


def _delay(args: argparse.Namespace) -> int:
    labs.add_delay(layout.load(args.name), args.nodes, args.ms, args.loss)
    return 0


def _readdress(args: argparse.Namespace) -> int:
    lab = layout.load(args.name)
    print(labs.change_address(lab, lab.node(args.node)))
    return 0


def _heal(args: argparse.Namespace) -> int:
    labs.heal(layout.load(args.name))
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
