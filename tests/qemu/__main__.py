"""Test swarmpy in an emulated VM: stock Debian kernel, systemd, IPVS, IPsec and cgroup v2 only.

    python -m tests.qemu                     run all cases and print a table; exit 0 only if all pass
    python -m tests.qemu -k encrypted        run matching cases (pytest's -k)
    python -m tests.qemu --reboot            check that a reboot stops tasks gracefully
    python -m tests.qemu --debian13          install, join, upgrade and reboot two bare Debian 13 machines
    python -m tests.qemu --bench [--write]   benchmark overlay networks against Docker Swarm
    python -m tests.qemu --hold              boot, print the ssh command, and wait for EOF or Ctrl-C

Needs root and an x86-64 Debian or Ubuntu host. Installs missing packages with `tools/setup.sh qemu`.
"""

import argparse
import compileall
import shlex
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from types import FrameType
from xml.etree import ElementTree

from tests import debian, report
from tests.qemu import debian13, image, machine, reboot, stock_kernel
from tests.qemu.errors import MachineError
from tests.upgrade import release

CASES = (
    "tests/qemu/cases_systemd.py",
    "tests/qemu/cases_lab.py",
    "tests/uml/test_ipvs.py",
    "tests/uml/test_encryption.py",
    "tests/uml/sctp_cases.py",
)
COPIED_PATHS = ("swarmpy", "tests", "deploy", "README.md", "LICENSE", "pyproject.toml", "requirements.lock")
TIMEOUT_SCALE = 10
"""Timeout multiplier. Emulation is about ten times slower."""
_COMPILED = ".cpython-315.pyc"
_DEADLINE = 5400.0
_STARTED = time.monotonic()


def main(argv: list[str]) -> int:
    """Return the exit status: 0 if all cases pass, 1 if any fails, 2 if the VM cannot run."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.qemu", description=(__doc__ or "").splitlines()[0],
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )  # fmt: skip
    parser.add_argument(
        "-k", dest="only", default="", metavar="WORDS", help="run matching cases (pytest's -k)"
    )
    parser.add_argument("--reboot", action="store_true", help="check that a reboot stops tasks gracefully")
    parser.add_argument("--debian13", action="store_true", help="install and maintain two Debian 13 machines")
    parser.add_argument("--bench", action="store_true", help="benchmark against Docker Swarm")
    parser.add_argument("--quick", action="store_true", help="with --bench: two nodes and half the tasks")
    parser.add_argument("--release", choices=release.since("0.3.0"), help="with --bench: also this release")
    report.add_write_option(parser)
    parser.add_argument("--hold", action="store_true", help="boot, print the ssh command, and wait")
    args = parser.parse_args(argv)
    try:
        _install()
        if args.debian13:
            return _debian13()
        if args.bench:
            return _bench(args.release, quick=args.quick, write=args.write)
        found = image.ensure(_log)
        _log("booting (emulated: this takes about a minute)")
        with machine.running(found) as made:
            _log(f"booted: Linux {made.run('uname', '-r').strip()}")
            made.bring(image.ROOT, _files())
            if args.hold:
                return _hold(made)
            if args.reboot:
                return _outcome(lambda: reboot.check(made, _log))
            return _cases(made, args.only)
    except (MachineError, debian.DownloadError) as error:
        print(f"\nNO RESULTS: the VM cannot run.\n{error}", file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        print("\nNO RESULTS: interrupted", file=sys.stderr)
        return 130


def _debian13() -> int:
    found = image.ensure(_log, image.DEBIAN_13)
    _log("booting two machines (emulated: this takes a few minutes)")
    with machine.running_pair(found) as (manager, worker):
        worker.bring(image.ROOT, _files())
        return _outcome(lambda: debian13.check(manager, worker, _log))


def _outcome(check: Callable[[], None]) -> int:
    try:
        check()
    except AssertionError as error:
        _log(f"FAILED: {error}")
        return 1
    _log("passed")
    return 0


def _bench(older: str | None, *, quick: bool, write: bool) -> int:
    """Run the benchmark in a VM that needs no disk. With `write`, copy its report to the performance page."""
    stock_kernel.unpack()
    command = [sys.executable, "-m", "tests.bench.networks_beside_swarm", *(["--quick"] if quick else [])]
    with tempfile.TemporaryDirectory(prefix="swarmpy-release-") as place:
        if older:
            release.check_out(Path(place, older), older)
            command += ["--older", str(Path(place, older))]
        for sources in (place, image.ROOT / "swarmpy", image.ROOT / "tests/bench"):
            compileall.compile_dir(sources, quiet=2)  # the VM cannot store bytecode
        _log("booting")
        settings = {"SWARMPY_LAB_PATIENCE": str(TIMEOUT_SCALE)}
        said = stock_kernel.run_with_lab(command, settings, _log, deadline=_DEADLINE)
    if write:
        report.write(report.PERFORMANCE, "tests.qemu --bench", said[said.rindex("Measured on ") :])
    return 0


def _interrupt(_signal: int, _frame: FrameType | None) -> None:
    raise KeyboardInterrupt


def _log(line: str) -> None:
    print(f"[{time.monotonic() - _STARTED:6.1f}s] {line}", flush=True)


def _install() -> None:
    if lacks := machine.missing():
        _log(f"installing missing programs: {' '.join(lacks)}")
        done = subprocess.run([image.ROOT / "tools" / "setup.sh", "qemu"], check=False)
        if done.returncode or machine.missing():
            raise MachineError(f"required programs are missing: {' '.join(machine.missing())}")


def _files() -> Iterator[str]:
    """Yield the working-tree files that the VM needs.

    Includes bytecode, since compiling under emulation takes a minute.
    """
    for name in COPIED_PATHS:
        path = image.ROOT / name
        if path.is_dir():
            compileall.compile_dir(path, quiet=2)
        for item in sorted(path.rglob("*")) if path.is_dir() else [path]:
            if item.is_file() and (item.suffix != ".pyc" or item.name.endswith(_COMPILED)):
                yield str(item.relative_to(image.ROOT))


def _hold(made: machine.Machine) -> int:
    _log(f"the project is in {machine.PROJECT_DIR}; connect with\n  {shlex.join(made.line('')[:-1])}")
    sys.stdin.read()
    return 0


def _settings() -> str:
    return f"SWARMPY_KERNEL=here SWARMPY_LAB_PATIENCE={TIMEOUT_SCALE} PYTHONPATH={machine.PROJECT_DIR}"


def _cases(made: machine.Machine, only: str) -> int:
    words = [machine.PYTHON, "-m", "pytest", "-p", "no:randomly", "-v", "--tb=short", "-rP", "--color=no"]
    words += [
        "-o",
        f"timeout={300 * TIMEOUT_SCALE}",
        "--junitxml=/root/junit.xml",
        *(["-k", only] if only else []),
    ]
    status = made.follow(
        f"cd {machine.PROJECT_DIR} && {_settings()} exec {shlex.join([*words, *CASES])}", deadline=_DEADLINE
    )
    found = made.run("cat", "/root/junit.xml")
    cases = list(ElementTree.fromstring(found).iter("testcase"))
    print(f"\n{'CASE':<78} {'SECONDS':>8}  RESULT")
    for case in cases:
        bad = sorted({item.tag for item in case if item.tag in ("failure", "error", "skipped")})
        result = " and ".join(bad) or "passed"
        name = case.attrib["name"].removeprefix("test_").replace("_", " ")
        print(f"{name:<78} {float(case.attrib['time']):>8.1f}  {result}")
        status = status or (1 if bad else 0)
    if not cases:
        raise MachineError("no case was run")
    return 1 if status else 0


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, _interrupt)
    sys.exit(main(sys.argv[1:]))
