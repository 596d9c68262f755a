"""`make dist`: build the source archive, and the wheel from it. They go to dist/ once the wheel has run a service.

It needs root for the lab. Like the tests, it takes the working tree with its uncommitted changes.
"""

import os
import re
import shlex
import shutil
import subprocess
import sys
import tarfile
import tempfile
import zipfile
from pathlib import Path

from swarmpy import __version__
from swarmpy.host.wheel import WHEEL_NAME
from swarmpy.lab import interrupts, preflight
from swarmpy.lab.errors import LabError
from tests.conventions import ROOT
from tests.debian_root import copy_project

RELEASE = f"swarmpy-{__version__}"
ARCHIVE_NAME = f"{RELEASE}.tar.gz"


class DistError(Exception):
    """The files are not fit to be published."""


def run(*command: str | Path) -> str:
    """Run a command where it cannot import the checkout, and return its output. Raises DistError."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}
    done = subprocess.run(command, cwd="/", env=environment, capture_output=True, text=True, check=False)
    if done.returncode:
        raise DistError(
            f"{shlex.join(map(str, command))} failed:\n{done.stdout[-3000:]}{done.stderr[-3000:]}"
        )
    return done.stdout


def check_wheel(wheel: Path, source: Path) -> None:
    """Raise DistError unless the wheel has each file of the package, with the content of those that are links."""
    with zipfile.ZipFile(wheel) as archive:
        packed = {name: archive.read(name) for name in archive.namelist()}
    names = [str(path.relative_to(source)) for path in (source / "swarmpy").rglob("*") if path.is_file()]
    missing = sorted(name for name in names if packed.get(name) != (source / name).read_bytes())
    if missing:
        raise DistError(f"the wheel lacks {', '.join(missing)}: see package-data in pyproject.toml")


def check_archive(path: Path, source: Path) -> None:
    """Raise DistError unless the source archive has the installer and the files that it reads."""
    [read] = re.findall(r"^SOURCE_FILES=\((.*)\)", (source / "deploy/install.sh").read_text(), re.MULTILINE)
    with tarfile.open(path) as archive:
        packed = archive.getnames()
    missing = [name for name in ("deploy/install.sh", *read.split()) if f"{RELEASE}/{name}" not in packed]
    if missing:
        raise DistError(f"the source archive lacks {', '.join(missing)}: see MANIFEST.in")


def install(wheel: Path, venv: Path) -> None:
    """Install the wheel as deploy/install.sh does: with only its own dependencies, at the locked versions."""
    run(sys.executable, "-m", "venv", "--without-pip", venv)
    pins = re.findall(r"^[\w.-]+==[^\\\n]+", (ROOT / "requirements.lock").read_text(), re.MULTILINE)
    (venv / "pins").write_text("\n".join(pins))
    pip = (sys.executable, "-m", "pip", "--python", venv / "bin/python")
    run(*pip, "install", "--use-pep517", "--no-compile", "--constraint", venv / "pins", wheel)


def serve(swarmpy: Path) -> None:
    """Request a page from a lab of that installation. It goes through a route, so HAProxy loads the Lua files."""
    lab = f"--name=dist-{os.getpid()}"
    try:
        run(swarmpy, "lab", "up", lab, "--managers=1", "--workers=0")
        create = ("service", "create", "--name=web", "--route=m1.test,tls=off", "registry:5000/web:1")
        run(swarmpy, "lab", "exec", lab, "m1", "--", "timeout", "180", swarmpy, *create)
        curl = ("curl", "-sS", "-m", "60", "-H", "Host: m1.test", "http://m1/")
        page = run(swarmpy, "lab", "exec", lab, "c1", "--", *curl)
    finally:
        subprocess.run([swarmpy, "lab", "down", lab], stdout=subprocess.DEVNULL, check=False)
    if "version=1" not in page:
        raise DistError(f"the service's route answered: {page}")


def make(work: Path) -> None:
    print("dist: building the source archive, and the wheel from it", flush=True)
    source = work / "source"
    copy_project(source)  # setuptools would also pack what an old egg-info in the checkout lists
    run(sys.executable, "-m", "build", "--outdir", work, source)
    if not (work / WHEEL_NAME).exists():
        raise DistError(f"swarmpy/__init__.py has the version {__version__}: give pyproject.toml the same")
    check_archive(work / ARCHIVE_NAME, source)
    check_wheel(work / WHEEL_NAME, source)
    print("dist: installing the wheel", flush=True)
    install(work / WHEEL_NAME, work / "venv")
    print("dist: running a service in a lab with one node", flush=True)
    serve(work / "venv/bin/swarmpy")


def main() -> None:
    preflight.check_host()
    interrupts.install_handlers()
    names = (ARCHIVE_NAME, WHEEL_NAME)
    (ROOT / "dist").mkdir(exist_ok=True)
    for name in names:
        (ROOT / "dist" / name).unlink(missing_ok=True)
    with tempfile.TemporaryDirectory(prefix="swarmpy-dist-") as work:
        make(Path(work))
        for name in names:
            shutil.copy(Path(work, name), ROOT / "dist")
            print(f"dist: wrote dist/{name}")


if __name__ == "__main__":
    try:
        main()
    except (DistError, LabError) as error:
        sys.exit(f"dist: {error}")
