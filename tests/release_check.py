"""`make release-check`: run every suite that has not yet passed on this tree, and print one table.

python -m tests.release_check [STEP...]     the named steps, or all; exits with 0 only if all have passed
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path

from tests.conventions import ROOT

STEPS = {
    "test-full": ("make", "--no-print-directory", "test-full", "TESTFLAGS=--resume={passed_tests}"),
    "test-engines": ("make", "--no-print-directory", "test-engines"),
    "debian13": (sys.executable, "-m", "tests.debian_root", "trixie", "test"),
    "test-replication": ("make", "--no-print-directory", "test-replication"),
    "qemu": (sys.executable, "-m", "tests.qemu"),
    "qemu-debian13": (sys.executable, "-m", "tests.qemu", "--debian13"),
    # One step for each cluster, so that an interruption loses only that one.
    **{
        f"vagrant-{name}": ("make", "--no-print-directory", "test-vagrant", f"TESTFLAGS=-k cases_{name}.py")
        for name in ("lab", "production", "maintenance")
    },
}
RESULTS = ".release-check"
"""It has a directory for each tree."""
NOT_RUN = {"outcome": "not run", "runs": 0, "minutes": 0}


def tree_id(root: Path) -> str:
    """Return git's hash of the working tree, with uncommitted changes but without ignored files."""
    with tempfile.TemporaryDirectory() as directory:
        env = os.environ | {"GIT_INDEX_FILE": f"{directory}/index"}
        subprocess.run(["git", "add", "--all"], cwd=root, env=env, check=True)
        return subprocess.check_output(["git", "write-tree"], cwd=root, env=env, text=True).strip()


def run(root: Path, steps: Mapping[str, Sequence[str]], only: Collection[str] = ()) -> int:
    """Run the steps, and record each result at once, so that an interrupted check can be resumed."""
    tree = tree_id(root)
    path = root / RESULTS / tree / "steps.json"
    passed_tests = Path(RESULTS, tree, "passed-tests")
    path.parent.mkdir(parents=True, exist_ok=True)
    results = json.loads(path.read_text()) if path.exists() else {}
    for name in only or steps:
        result = results.setdefault(name, dict(NOT_RUN))
        if result["outcome"] == "passed":
            continue
        result.update(outcome="interrupted", runs=result["runs"] + 1)
        path.write_text(json.dumps(results))
        print(f"release-check: running {name}", flush=True)
        started = time.monotonic()
        command = [word.format(passed_tests=passed_tests) for word in steps[name]]
        status = subprocess.run(command, cwd=root, env=os.environ | {"CI": "true"}, check=False).returncode
        if tree_id(root) != tree:
            print(f"release-check: files changed during {name}, so its result does not count: run it again")
            (root / passed_tests).unlink(missing_ok=True)
            return 1
        result["outcome"] = "FAILED" if status else "passed"
        result["minutes"] += round((time.monotonic() - started) / 60)
        path.write_text(json.dumps(results))
    rows = {name: results.get(name, NOT_RUN) for name in steps}
    print(f"\nTree {tree}\n\n| Step | Result | Runs | Minutes |\n|---|---|---|---|")
    for name, row in rows.items():
        print(f"| {name} | {row['outcome']} | {row['runs']} | {row['minutes']} |")
    return int(any(row["outcome"] != "passed" for row in rows.values()))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(
        prog="python -m tests.release_check", description=__doc__.splitlines()[0]
    )
    parser.add_argument("steps", nargs="*", metavar="STEP", help=", ".join(STEPS))
    chosen = parser.parse_args().steps
    if unknown := set(chosen) - set(STEPS):
        parser.error(f"unknown step {min(unknown)}: choose from {', '.join(STEPS)}")
    sys.exit(run(ROOT, STEPS, chosen))
