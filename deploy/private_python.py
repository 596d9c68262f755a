#!/usr/bin/env python3
"""Fetches the build of Python that python.lock pins, from conda-forge or a copy of it.

install.sh and tools/setup.sh run this with the distribution's Python, so it must work on 3.10. Its conda
client, py-rattler, comes through pip into a temporary folder.
"""

import argparse
import asyncio
import hashlib
import importlib
import platform
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from types import ModuleType

LOCK = Path(__file__).with_name("python.lock")
LOCK_HEADER = "# The Python that install.sh brings. Written by `python3 deploy/private_python.py update`.\n"
SPEC = "python 3.15.* *_cp315"
"""The build with the GIL."""
OLDEST_GLIBC = "2.35"
"""Ubuntu 22.04's."""
PLATFORMS = {"x86_64": "linux-64", "aarch64": "linux-aarch64"}
CLIENT = """py-rattler==0.30.2 \
    --hash=sha256:6dfcae2273c57529c87c8a54c3a6cf3c4c0dcb152ce5ad1d912837acbaab40ba \
    --hash=sha256:9a6310f18273e77d0710940b036b119d40587e9551baf9f60c96fad5491de030
"""
CA_FILES = (
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
)
"""The machine's CA store on Debian, Fedora and SUSE."""
UNUSED_MODULES = r"python3\.\d+/(idlelib|pydoc_data|test|tkinter|turtle)"
TIMEOUT = 600
"""Seconds for one download."""


class FetchError(Exception):
    """The message is for the user."""


def read_pins(machine: str) -> dict[str, str]:
    """Return the SHA-256 of each package for a machine type, by its path in a channel."""
    pins = {}
    for number, line in enumerate(LOCK.read_text(encoding="utf-8-sig").splitlines(), 1):
        if not line.strip() or line.startswith("#"):
            continue
        found = re.fullmatch(r"(\w+) +([\w-]+/\w[\w.+!-]*) +([0-9a-f]{64})", line.strip())
        if not found:
            raise FetchError(f"line {number} of {LOCK.name} is not MACHINE PACKAGE SHA256. Restore the file")
        if found[1] == machine:
            pins[found[2]] = found[3]
    if not pins:
        raise FetchError(
            f"there is no pinned Python for {machine}. Install Python 3.15, and name it with PYTHON="
        )
    return pins


def load_client(work: Path) -> ModuleType:
    """Install py-rattler in `work`, and import it."""
    venv, requirements = work / "venv", work / "client.txt"
    requirements.write_text(CLIENT, encoding="utf-8")
    if subprocess.run([sys.executable, "-I", "-m", "venv", venv], check=False).returncode:
        raise FetchError(f"{sys.executable} cannot make a virtual environment. Install python3-venv")
    command = [venv / "bin/python", "-I", "-m", "pip", "install", "--quiet", "--no-input", "--no-cache-dir"]
    command += ["--disable-pip-version-check", "--no-compile", "--require-hashes", "-r", requirements]
    if subprocess.run(command, check=False).returncode:
        raise FetchError("pip could not install py-rattler; its message is above")
    sys.path[:0] = map(str, venv.glob("lib/*/site-packages"))
    importlib.import_module("rattler.package_streaming")
    return importlib.import_module("rattler")


async def download(rattler: ModuleType, channel: str, pins: dict[str, str], folder: Path) -> None:
    """Copy the packages from a channel's name, URL or folder to `folder`, and check their hashes."""
    client = rattler.Client.default_client(timeout=TIMEOUT)
    for number, (name, digest) in enumerate(pins.items(), 1):
        print(f"    {number}/{len(pins)} {name}", flush=True)
        target = folder / name
        target.parent.mkdir(parents=True, exist_ok=True)
        try:
            if channel.startswith("/"):
                shutil.copyfile(Path(channel, name), target)
            else:
                url = rattler.Channel(channel).base_url + name
                await rattler.package_streaming.download_to_path(client, url, target)
        except Exception as error:  # py-rattler's errors have no common class
            raise FetchError(f"cannot fetch {name} from {channel}: {error}") from None
        if hashlib.sha256(target.read_bytes()).hexdigest() != digest:
            target.unlink()
            raise FetchError(f"{name} from {channel} does not have its pinned hash. Replace that copy")


async def unpack(rattler: ModuleType, packages: list[Path], prefix: Path, cache: Path) -> None:
    """Install the packages in `prefix`."""
    records = [await rattler.RepoDataRecord.from_package_archive(path) for path in packages]
    await rattler.install(records, prefix, cache_dir=cache, show_progress=False)


def adapt(prefix: Path) -> None:
    """Make the new Python read the machine's CA store, and compile its library."""
    store = next(filter(Path.exists, map(Path, CA_FILES)), None)
    if store is None:
        raise FetchError("this machine has no CA store. Install ca-certificates")
    for name, target in (("cert.pem", store), ("cacert.pem", store), ("certs", store.parent)):
        link = prefix / "ssl" / name
        if link.is_dir():
            shutil.rmtree(link)
        link.unlink(missing_ok=True)
        link.symlink_to(target)
    (prefix / "CACHEDIR.TAG").unlink()  # backup programs would leave the folder out
    # The packaged bytecode is out of date, and only root could replace it later.
    compiling = ["-I", "-m", "compileall", "-q", "-x", UNUSED_MODULES, *prefix.glob("lib/python3.1?")]
    if subprocess.run([prefix / "bin/python3", *compiling], check=False).returncode:
        raise FetchError(f"the Python in {prefix} does not run on this machine; its message is above")


async def update(rattler: ModuleType, channel: str) -> None:
    """Pin the channel's newest build of this Python, and of its libraries."""
    glibc = rattler.Version(OLDEST_GLIBC)
    system = [
        rattler.GenericVirtualPackage(rattler.PackageName(name), version, rattler.BuildString("0"))
        for name, version in (("__glibc", glibc), ("__unix", rattler.Version("0")))
    ]
    lines = []
    for machine, subdir in PLATFORMS.items():
        try:
            records = await rattler.solve(
                [channel], [SPEC], platforms=[subdir, "noarch"], virtual_packages=system
            )
        except Exception as error:  # py-rattler's errors have no common class
            raise FetchError(f"cannot find {SPEC} for {subdir} in {channel}: {error}") from None
        lines += sorted(f"{machine} {one.subdir}/{one.file_name} {one.sha256.hex()}\n" for one in records)
    LOCK.write_text(LOCK_HEADER + "".join(lines), encoding="utf-8")


async def run(args: argparse.Namespace) -> None:
    """Carry out the command."""
    folder = args.folder.absolute()
    folder.mkdir(parents=True, exist_ok=True)
    # Not in /tmp, which may forbid loading a library.
    with tempfile.TemporaryDirectory(prefix=".fetching-", dir=folder) as place:
        work = Path(place)
        if args.command == "update":
            await update(load_client(work), args.channel)
            return
        pins = read_pins(args.machine)
        rattler = load_client(work)
        if args.command == "download":
            await download(rattler, args.channel, pins, folder)
            return
        await download(rattler, args.channel, pins, work)
        await unpack(rattler, [work / name for name in pins], folder, work / "cache")
    adapt(folder)


def main() -> None:
    """Parse the arguments, and exit with 1 after an error."""
    common = argparse.ArgumentParser(add_help=False)
    common.add_argument(
        "--channel", default="conda-forge", help="a mirror's URL, or a folder's absolute path"
    )
    parser = argparse.ArgumentParser(description="Fetch the Python that python.lock pins.")
    parser.set_defaults(folder=LOCK.parent, machine=platform.machine())
    commands = parser.add_subparsers(dest="command", required=True)
    installing = commands.add_parser("install", parents=[common], help="install it in a new folder")
    installing.add_argument("folder", type=Path)
    copying = commands.add_parser("download", parents=[common], help="fill a folder that can be the channel")
    copying.add_argument("folder", type=Path)
    copying.add_argument("--machine", choices=PLATFORMS, default=platform.machine())
    commands.add_parser(
        "update", parents=[common], help="pin the newest builds of Python 3.15 and its libraries"
    )
    try:
        asyncio.run(run(parser.parse_args()))
    except (FetchError, OSError) as error:
        sys.exit(re.sub(r"(?<=://)[^/\s]*@|(?<=/t/)[^/\s]+/", "", f"{error}."))  # without a mirror's password
    except KeyboardInterrupt:
        sys.exit(130)


if __name__ == "__main__":
    main()
