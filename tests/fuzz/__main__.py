"""The long fuzzing campaign: runs all targets with fresh seeds until time runs out or one fails.

    python -m tests.fuzz --seconds 600 --seed 1          all targets
    python -m tests.fuzz --seconds 60 --only join        targets whose name contains "join"
    python -m tests.fuzz --replay 1017 --only wire_values --examples 2000    replay one round

A failing round prints the minimal input and the replay command, and exits with status 1.
"""

import argparse
import sys
import time
import traceback

from tests.fuzz.run import run_target
from tests.fuzz.targets import TARGETS


def main() -> int:
    """Run the campaign."""
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz", description=__doc__)
    parser.add_argument("--seconds", type=float, default=60)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--examples", type=int, default=2000, help="inputs per round")
    parser.add_argument("--only", default="", help="targets whose name contains this")
    parser.add_argument("--replay", type=int, help="one round with exactly this seed")
    asked = parser.parse_args()
    chosen = [target for target in TARGETS if asked.only in target.name]
    if not chosen:
        parser.error(
            f"no target's name contains {asked.only!r}: {', '.join(target.name for target in TARGETS)}"
        )
    started, rounds = time.monotonic(), 0
    number = asked.seed * 1000 if asked.replay is None else asked.replay
    while True:
        for target in chosen:
            try:
                run_target(target, asked.examples, number)
            except BaseException as error:
                traceback.print_exc()
                if isinstance(error, KeyboardInterrupt):
                    return 130
                print(
                    f"\n{target.name} failed; again: python -m tests.fuzz --only {target.name} "
                    f"--replay {number} --examples {asked.examples}"
                )
                return 1
            rounds += 1
            spent = time.monotonic() - started
            if asked.replay is None and spent > asked.seconds:
                print(f"{rounds} rounds of {asked.examples} inputs, {spent:.0f} s: nothing found")
                return 0
        if asked.replay is not None:
            print("nothing found")
            return 0
        number += 1


if __name__ == "__main__":
    sys.exit(main())
