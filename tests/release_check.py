"""`make release-check`: run each step that has not passed since its inputs changed, and print one table.

python -m tests.release_check [STEP...]     the release's steps, or the named ones; exits with 0 if all have passed
python -m tests.release_check --list        every step, with its expected minutes and its command
python -m tests.release_check --carry-over REASON STEP...     keeps results that a change cannot affect
"""

import argparse
import json
import os
import shlex
import subprocess
import sys
import time
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import NamedTuple

from tests.conventions import ROOT
from tests.plugins.shards import SHARDS
from tests.release_inputs import Tree


class Step(NamedTuple):
    """A command, and patterns for its own tests. Its result stands until those or the product change."""

    command: tuple[str, ...]
    tests: tuple[str, ...]
    checks_documentation: bool = False

    def fingerprint(self, tree: Tree) -> str:
        files = tree.fingerprint(tree.matching(self.tests), with_documentation=self.checks_documentation)
        return " ".join((files, *self.command[1:]))


MAKE = ("make", "--no-print-directory")
PYTHON = (sys.executable, "-m")
SUITE = ("tests/test_*.py", "tests/*/test_*.py")
RESUME = "--resume={passed_tests}"
FAULTS = (
    "node-leader",
    "daemon-restarts",
    "stop-database",
    "engine-slow",
    "vxlan-blocked-database",
    "replica-errors",
)


def _faults(*options: str) -> Step:
    """Not with `--remaining`, which would leave out a case that has failed."""
    return Step((*PYTHON, "tests.faults", "--rounds", "1", *options), ("tests/faults/__main__.py",))


WITHOUT_PURE_LAYERS = "TESTFLAGS=" + " ".join(
    f"--ignore=tests/{name}" for name in ("gotemplate", "model", "state", "plan")
)
"""These layers do not depend on the system."""
STEPS = {
    "seeds": Step((*PYTHON, "tests.sim.campaign", "--seeds", "10..309"), ("tests/sim/campaign.py",)),
    "faults": _faults("--only", *FAULTS),
    "newest-engine": Step(
        (*MAKE, "test-engines", "SWARMPY_ENGINE_SUITES=sid", f"TESTFLAGS={RESUME}"),
        (*SUITE, "tests/engines.py"),
    ),
    "faults-all": _faults(),
    "test-campaign": Step((*MAKE, "test-campaign", f"TESTFLAGS={RESUME}"), SUITE),
    "test-engines": Step((*MAKE, "test-engines", f"TESTFLAGS={RESUME}"), (*SUITE, "tests/engines.py")),
    "debian13": Step((*PYTHON, "tests.debian_root", "trixie", "test", WITHOUT_PURE_LAYERS), SUITE),
    "keepalived": Step(
        (*PYTHON, "tests.features.addresses.newer_keepalived"), ("tests/features/addresses/*keepalived.py",)
    ),
    "qemu": Step((*PYTHON, "tests.qemu"), ("tests/qemu/__main__.py",)),
    "qemu-kernel": Step((*PYTHON, "pytest", "-m", "qemu", "tests/qemu"), ("tests/qemu/test_*.py",)),
    "qemu-debian13": Step((*PYTHON, "tests.qemu", "--debian13"), ("tests/qemu/__main__.py",)),
}
for _shard in SHARDS:
    STEPS[f"shard-{_shard}"] = Step(
        (*MAKE, "test-full", f"SHARD={_shard}", f"TESTFLAGS={RESUME}"), SUITE, checks_documentation=True
    )
# Each cluster is a step, so that a failure or an interruption loses only that one.
for _file in sorted(ROOT.glob("tests/replication/*cases.py")):
    _path = str(_file.relative_to(ROOT))
    STEPS[f"replication-{_file.stem.removesuffix('_cases')}"] = Step(
        (*MAKE, "test-replication", f"CASES={_path}"), (_path,)
    )
for _name in ("lab", "production", "maintenance"):
    STEPS[f"vagrant-{_name}"] = Step(
        (*MAKE, "test-vagrant", f"TESTFLAGS=-k cases_{_name}.py"),
        ("tests/vagrant/__main__.py", f"tests/vagrant/cases_{_name}.py"),
    )

RELEASE = {
    "seeds": 3,
    "faults": 6,
    "replication-upgrade": 11,
    "replication-storage": 12,
    "newest-engine": 27,
    **{f"shard-{shard}": 30 for shard in SHARDS},
    "replication-readme": 41,
}
"""The steps that every release passes, with their expected minutes on two cores. The short ones come first."""

RESULTS = ".release-check"
"""Has a directory for each step, with its result and the tests that have passed."""
READS_EVERY_FILE = "tests/test_conventions.py"


def run(root: Path, steps: Mapping[str, Step]) -> int:
    """Run the steps, and record each result at once, so that an interrupted check can be resumed."""
    tree = Tree(root)
    for name in steps:
        result = _result(root, name, steps[name].fingerprint(tree))
        if result["outcome"] == "passed":
            continue
        directory = root / RESULTS / name
        directory.mkdir(parents=True, exist_ok=True)
        _forget_changed_tests(directory, tree)
        resumes = any(passed.stat().st_size for passed in directory.glob("passed-tests*"))
        commits = result["commit"].split() if resumes else []
        commit = " ".join(dict.fromkeys([*commits, _commit(root)]))
        result.update(outcome="interrupted", runs=result["runs"] + 1, commit=commit, carried=[])
        (directory / "result.json").write_text(json.dumps(result))
        print(f"release-check: running {name}", flush=True)
        started = time.monotonic()
        command = [
            word.format(passed_tests=Path(RESULTS, name, "passed-tests")) for word in steps[name].command
        ]
        status = subprocess.run(command, cwd=root, env=os.environ | {"CI": "true"}, check=False).returncode
        tree = Tree(root)
        _forget_changed_tests(directory, tree)
        if steps[name].fingerprint(tree) != result["inputs"]:
            print(
                f"release-check: the inputs of {name} changed meanwhile, so it does not count: run it again"
            )
            continue
        result["outcome"] = "FAILED" if status else "passed"
        result["minutes"] += round((time.monotonic() - started) / 60)
        (directory / "result.json").write_text(json.dumps(result))
    return _report(root, steps)


def carry_over(root: Path, steps: Mapping[str, Step], names: Collection[str], reason: str) -> int:
    """Let the steps' last results stand for the present tree, and record that. They must have passed."""
    paths = {name: root / RESULTS / name / "result.json" for name in names}
    results = {name: json.loads(path.read_text()) for name, path in paths.items() if path.exists()}
    for name in names:
        if results.get(name, {}).get("outcome") != "passed":
            print(
                f"release-check: {name} did not pass last, so nothing was carried over: run it",
                file=sys.stderr,
            )
            return 2
    tree = Tree(root)
    for name, result in results.items():
        inputs = steps[name].fingerprint(tree)
        if inputs != result["inputs"]:
            carried = [*result.get("carried", ()), f"to {_commit(root)}: {reason}"]
            paths[name].write_text(json.dumps(result | {"inputs": inputs, "carried": carried}))
    return _report(root, steps)


def _report(root: Path, steps: Mapping[str, Step]) -> int:
    """Print the table, and return the exit status."""
    tree = Tree(root)
    rows = {name: _result(root, name, step.fingerprint(tree)) for name, step in steps.items()}
    print("\n| Step | Result | Runs | Minutes | Commit | Carried over |\n|---|---|---|---|---|---|")
    for name, row in rows.items():
        carried = "; ".join(row.get("carried", ()))
        print(
            f"| {name} | {row['outcome']} | {row['runs']} | {row['minutes']} | {row['commit']} | {carried} |"
        )
    if left := [name for name, row in rows.items() if row["outcome"] != "passed"]:
        print(f"\nNot passed: {', '.join(left)}.")
        return 1
    print(f"\n{_describe_commits(rows.values(), _commit(root))}")
    return 0


def _describe_commits(results: Collection[dict], head: str) -> str:
    """Say whether steps that have all passed did so on one commit."""
    commits = sorted({commit for result in results for commit in result["commit"].split()})
    if len(commits) > 1 or any(commit.endswith("-dirty") for commit in commits):
        return f"All steps passed, but not on one commit: {', '.join(commits)}."
    if commits != [head]:
        return f"All steps passed on one commit, {' '.join(commits)}, but the tree is now at {head}."
    return f"All steps passed on one commit, {head}."


def _list_steps() -> None:
    for name in dict.fromkeys([*RELEASE, *STEPS]):
        minutes = f"{RELEASE[name]} min" if name in RELEASE else ""
        print(f"{name:24} {minutes:>6}  {shlex.join(STEPS[name].command)}")
    print(
        f"The steps with a time make up the release check, which takes about {sum(RELEASE.values())} minutes."
    )


def _result(root: Path, name: str, inputs: str) -> dict:
    """Return a step's last result, marked as outdated unless it had these inputs."""
    path = root / RESULTS / name / "result.json"
    if not path.exists():
        return {"outcome": "not run", "runs": 0, "minutes": 0, "commit": "", "inputs": inputs}
    result = json.loads(path.read_text())
    if result["inputs"] != inputs:
        result.update(outcome="outdated", inputs=inputs)
    return result


def _forget_changed_tests(directory: Path, tree: Tree) -> None:
    """Keep in the lists for `--resume` only the tests whose inputs are the same as at the last call."""
    path = directory / "inputs.json"
    before = json.loads(path.read_text()) if path.exists() else {}
    now = {file: tree.fingerprint([file], with_documentation=True) for file in tree.matching(SUITE)}
    unchanged = {file for file in now if before.get(file) == now[file]} - {READS_EVERY_FILE}
    for passed in directory.glob("passed-tests*"):
        lines = passed.read_text().splitlines(keepends=True)
        passed.write_text("".join(line for line in lines if line.partition("::")[0] in unchanged))
    path.write_text(json.dumps(now))


def _commit(root: Path) -> str:
    command = ["git", "describe", "--always", "--dirty"]
    return subprocess.run(command, cwd=root, capture_output=True, text=True, check=False).stdout.strip()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(
        prog="python -m tests.release_check", description=__doc__.splitlines()[0]
    )
    parser.add_argument("steps", nargs="*", metavar="STEP", help=", ".join(STEPS))
    parser.add_argument("--carry-over", metavar="REASON", help="why the changes cannot affect these steps")
    parser.add_argument("--list", action="store_true", help="show the steps, and run none")
    args = parser.parse_args()
    if args.list:
        _list_steps()
        sys.exit(0)
    chosen = args.steps
    if unknown := set(chosen) - set(STEPS):
        parser.error(f"unknown step {min(unknown)}: choose from {', '.join(STEPS)}")
    if args.carry_over is None:
        sys.exit(run(ROOT, {name: STEPS[name] for name in chosen or RELEASE}))
    if not (chosen and args.carry_over):
        parser.error("--carry-over needs a reason and at least one step")
    sys.exit(carry_over(ROOT, {name: STEPS[name] for name in (*RELEASE, *chosen)}, chosen, args.carry_over))
