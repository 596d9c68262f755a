"""`swarmpy sim`: play seeds, print what happened, say how to replay what went wrong.

What belongs here: options, printing, exit codes. What does not: the simulation.

Exit codes: 0 nothing wrong, 1 an invariant was broken or arguments are wrong, 125 a flag or its value is
wrong.
"""

from __future__ import annotations

import argparse
import gc
import math
import sys
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from swarmpy.cli.parser.argparse_errors import EXIT_BAD_FLAG, DockerStyleParser
from swarmpy.sim.faults.nemesis import REGISTRY
from swarmpy.sim.mutants.base import planted
from swarmpy.sim.mutants.cluster import ALL_BUGS
from swarmpy.sim.runs import SCENARIOS, run_seed

if TYPE_CHECKING:
    from swarmpy.sim.scenarios.outcome import Outcome


def build_parser() -> DockerStyleParser:
    """Options of `swarmpy sim`."""
    parser = DockerStyleParser(
        prog="swarmpy sim",
        description="Play a cluster in virtual time from a seed, with faults, and check that nothing breaks.",
    )
    parser.add_argument(
        "--world", choices=SCENARIOS, default=SCENARIOS[0], help="what is simulated (%(default)s)"
    )
    parser.add_argument("--seed", type=int, default=None, help="one seed (default 0)")
    parser.add_argument("--seeds", metavar="A..B", default="", help="all seeds from A to B, B included")
    parser.add_argument(
        "--first", action="store_true", help="stop at the first seed that breaks an invariant"
    )
    parser.add_argument(
        "--managers", type=int, default=None, help="number of managers (default: by the seed)"
    )
    parser.add_argument("--workers", type=int, default=None, help="number of workers (default: by the seed)")
    parser.add_argument("--duration", type=float, default=None, help="virtual seconds of faults")
    parser.add_argument(
        "--faults", default=None, metavar="A,B,…", help='fault kinds (default: by the seed; "" for none)'
    )
    parser.add_argument("--bug", default="", help="plant a known mistake (see --list)")
    parser.add_argument("--transcript", action="store_true", help="print every event as it happens")
    parser.add_argument("--list", action="store_true", help="list fault kinds and planted bugs")
    return parser


def main(argv: Sequence[str] | None = None) -> int:
    """Run; returns the exit code."""
    options = build_parser().parse_args(argv)
    if options.list:
        _print_catalog()
        return 0
    faults = None if options.faults is None else [name for name in options.faults.split(",") if name]
    problem = _validate(options, faults)
    if problem:
        print(f"swarmpy sim: {problem}", file=sys.stderr)  # noqa: T201  the sentence for the user
        return EXIT_BAD_FLAG
    failures = 0
    for seed in _seeds(options):
        with planted(options.bug):
            outcome = run_seed(
                options.world, seed, managers=options.managers, workers=options.workers,
                duration=options.duration, faults=faults, sink=_printer(enabled=options.transcript),
            )  # fmt: skip
        _report(outcome, options)
        failures += outcome.violation is not None
        if failures and options.first:
            break
    return 1 if failures else 0


def _validate(options: argparse.Namespace, faults: Sequence[str] | None) -> str:
    unknown = [name for name in faults or () if name not in REGISTRY]
    if unknown:
        return f"there is no fault kind {unknown[0]!r}; --list shows them"
    if options.bug and options.bug not in ALL_BUGS:
        return f"there is no planted bug {options.bug!r}; --list shows them"
    first, dots, last = options.seeds.partition("..")
    if options.seeds and not (dots and first.isdigit() and last.isdigit()):
        return f"--seeds takes a range such as 0..99, not {options.seeds!r}"
    if options.seeds and int(first) > int(last):
        return f"--seeds {options.seeds} holds no seed: it goes from the smaller one to the larger one"
    for name, minimum in (("managers", 1), ("workers", 0)):
        number = getattr(options, name)
        if number is not None and number < minimum:
            return f"--{name} {number} cannot be: {minimum} at least"
    if options.duration is not None and not 0 <= options.duration < math.inf:
        return f"--duration {options.duration:g} cannot be: it is a number of virtual seconds"
    return ""


def _seeds(options: argparse.Namespace) -> range:
    if not options.seeds:
        seed = options.seed or 0
        return range(seed, seed + 1)
    first, _, last = options.seeds.partition("..")
    return range(int(first), int(last) + 1)


def _printer(*, enabled: bool) -> Callable[[str], None] | None:
    return print if enabled else None


def _report(outcome: Outcome, options: argparse.Namespace) -> None:
    write = print
    faults = " ".join(f"{name}×{count}" for name, count in sorted(outcome.faults.items())) or "none"
    state = "BROKEN" if outcome.violation else "ok"
    write(f"seed {outcome.seed}: {state}  hash {outcome.hash}  {outcome.time:.1f} s virtual, "
        f"{outcome.steps} steps, {outcome.acked} acknowledged, faults: {faults}")  # fmt: skip
    if outcome.violation is None:
        return
    write(f"\n{outcome.violation}\n\nthe last events:")
    if not options.transcript:
        for line in outcome.lines[-40:]:
            write(f"  {line}")
    write(f"\nreplay: {_replay_command(outcome, options)}\n")


def _replay_command(outcome: Outcome, options: argparse.Namespace) -> str:
    parts = ["swarmpy sim", f"--world {options.world}", f"--seed {outcome.seed}"]
    for name in ("managers", "workers", "duration"):
        value = getattr(options, name)
        if value is not None:
            parts.append(f"--{name} {value:g}")
    if options.faults is not None:
        parts.append(f"--faults '{options.faults}'")
    if options.bug:
        parts.append(f"--bug {options.bug}")
    return " ".join([*parts, "--transcript"])


def _print_catalog() -> None:
    write = print
    write("fault kinds:")
    for fault in REGISTRY.values():
        write(f"  {fault.name:18} {fault.group:8} {fault.description}")
    write("\nplanted bugs:")
    for bug in ALL_BUGS.values():
        write(f"  {bug.name:22} {bug.scenario:10} {bug.description}")


if __name__ == "__main__":
    gc.freeze()  # modules stay: the collection after each seed need not look at them again
    sys.exit(main())
