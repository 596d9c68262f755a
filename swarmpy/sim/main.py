"""`swarmpy sim`: run seeds, report the results and print how to replay failures.

Exit codes: 0 on success, 1 for an invariant violation or invalid arguments, 125 for an invalid flag or flag
value.
"""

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
from swarmpy.sim.scenarios import repairs

if TYPE_CHECKING:
    from swarmpy.sim.scenarios.outcome import Outcome


def build_parser() -> DockerStyleParser:
    """Build the argument parser for `swarmpy sim`."""
    parser = DockerStyleParser(
        prog="swarmpy sim",
        description="Simulate a cluster in virtual time from a seed, inject faults and check invariants.",
    )
    parser.add_argument(
        "--world", choices=SCENARIOS, default=SCENARIOS[0], help="scenario to simulate (default %(default)s)"
    )
    parser.add_argument("--seed", type=int, default=None, help="run a single seed (default 0)")
    parser.add_argument("--seeds", metavar="A..B", default="", help="run seeds A to B inclusive")
    parser.add_argument(
        "--first", action="store_true", help="stop at the first seed that violates an invariant"
    )
    parser.add_argument(
        "--managers", type=int, default=None, help="number of managers (default: derived from the seed)"
    )
    parser.add_argument(
        "--workers", type=int, default=None, help="number of workers (default: derived from the seed)"
    )
    parser.add_argument(
        "--duration", type=float, default=None, help="duration of fault injection, in virtual seconds"
    )
    parser.add_argument(
        "--faults",
        default=None,
        metavar="A,B,…",
        help='faults to inject (default: derived from the seed; "" for none)',
    )
    parser.add_argument("--bug", default="", help="plant a known bug (see --list)")
    parser.add_argument("--transcript", action="store_true", help="print every event as it happens")
    parser.add_argument("--list", action="store_true", help="list fault kinds and planted bugs")
    return parser


def main(argv: Sequence[str] | None = None) -> int:
    """Run `swarmpy sim` and return its exit code."""
    options = build_parser().parse_args(argv)
    if options.list:
        _print_catalog()
        return 0
    faults = None if options.faults is None else [name for name in options.faults.split(",") if name]
    problem = _validate(options, faults)
    if problem:
        print(f"swarmpy sim: {problem}", file=sys.stderr)  # noqa: T201  user-facing error
        return EXIT_BAD_FLAG
    failures = 0
    for seed in _seeds(options):
        with planted(options.bug):
            outcome = run_seed(
                options.world,
                seed,
                managers=options.managers,
                workers=options.workers,
                duration=options.duration,
                faults=faults,
                sink=_printer(enabled=options.transcript),
                features=ALL_BUGS[options.bug].features if options.bug else None,
            )
        _report(outcome, options)
        if outcome.violation is not None:
            failures += 1
        if failures and options.first:
            break
    return 1 if failures else 0


def _validate(options: argparse.Namespace, faults: Sequence[str] | None) -> str:
    known = repairs.FAULTS if options.world == "repairs" else REGISTRY
    unknown = [name for name in faults or () if name not in known]
    if unknown:
        return f"unknown fault kind {unknown[0]!r}; see --list"
    if options.bug and options.bug not in ALL_BUGS:
        return f"unknown planted bug {options.bug!r}; see --list"
    first, dots, last = options.seeds.partition("..")
    if options.seeds and not (dots and first.isdigit() and last.isdigit()):
        return f"invalid --seeds {options.seeds!r}: expected a range such as 0..99"
    if options.seeds and int(first) > int(last):
        return f"invalid --seeds {options.seeds}: the first seed must not exceed the last"
    for name, minimum in (("managers", 1), ("workers", 0)):
        number = getattr(options, name)
        if number is not None and number < minimum:
            return f"invalid --{name} {number}: must be at least {minimum}"
    if options.duration is not None and not 0 <= options.duration < math.inf:
        return f"invalid --duration {options.duration:g}: must be a finite, non-negative number of seconds"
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
    features = "".join(f"{name} {count}, " for name, count in outcome.features.items())
    state = "BROKEN" if outcome.violation else "ok"
    write(
        f"seed {outcome.seed}: {state}  hash {outcome.hash}  {features}{outcome.time:.1f} s virtual, "
        f"{outcome.steps} steps, {outcome.acked} acknowledged, faults: {faults}"
    )
    if outcome.violation is None:
        return
    write(f"\n{outcome.violation}\n\nlast events:")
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
    write(f"\nfault kinds of --world repairs:\n  {', '.join(repairs.FAULTS)}")
    write("\nplanted bugs:")
    for bug in ALL_BUGS.values():
        write(f"  {bug.name:22} {bug.scenario:10} {bug.description}")


if __name__ == "__main__":
    gc.freeze()  # exclude modules from the garbage collection after each seed
    sys.exit(main())
