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
    "test-full": ("make", "--no-print-directory", "test-full"),
    "test-engines": ("make", "--no-print-directory", "test-engines"),
    "qemu": (sys.executable, "-m", "tests.qemu"),
    "test-vagrant": ("make", "--no-print-directory", "test-vagrant"),
}
RESULTS = ".release-check.json"


def tree_id(root: Path) -> str:
    """Return git's hash of the working tree, with uncommitted changes but without ignored files."""
    with tempfile.TemporaryDirectory() as directory:
        env = os.environ | {"GIT_INDEX_FILE": f"{directory}/index"}
        subprocess.run(["git", "add", "--all"], cwd=root, env=env, check=True)
        return subprocess.check_output(["git", "write-tree"], cwd=root, env=env, text=True).strip()


def run(root: Path, steps: Mapping[str, Sequence[str]], only: Collection[str] = ()) -> int:
    """Run the steps, and record each result at once, so that an interrupted check can be resumed."""
    tree, path = tree_id(root), root / RESULTS
    results = json.loads(path.read_text()).get(tree, {}) if path.exists() else {}
    for name in only or steps:
        if results.get(name, {}).get("passed"):
            continue
        print(f"release-check: running {name}", flush=True)
        started = time.monotonic()
        status = subprocess.run(
            steps[name], cwd=root, env=os.environ | {"CI": "true"}, check=False
        ).returncode
        if tree_id(root) != tree:
            print(f"release-check: files changed during {name}, so its result does not count: run it again")
            return 1
        results[name] = {"passed": not status, "minutes": round((time.monotonic() - started) / 60)}
        path.write_text(json.dumps({tree: results}))
    print(f"\nTree {tree}\n\n| Step | Result | Minutes |\n|---|---|---|")
    for name in steps:
        result = results.get(name, {})
        outcome = "not run" if not result else "passed" if result["passed"] else "FAILED"
        print(f"| {name} | {outcome} | {result.get('minutes', '')} |")
    return int(not all(results.get(name, {}).get("passed") for name in steps))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(
        prog="python -m tests.release_check", description=__doc__.splitlines()[0]
    )
    parser.add_argument("steps", nargs="*", metavar="STEP", help=", ".join(STEPS))
    chosen = parser.parse_args().steps
    if unknown := set(chosen) - set(STEPS):
        parser.error(f"unknown step {min(unknown)}: choose from {', '.join(STEPS)}")
    sys.exit(run(ROOT, STEPS, chosen))
