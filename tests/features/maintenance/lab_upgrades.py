"""Runs `swarmpy node` in a lab, reads the nodes' versions, and builds broken packages to upgrade to."""

import io
import subprocess
import sys
import zipfile

from swarmpy.host import wheel

NEVER_READY = "async def fail(*_): raise OSError(5, 'broken')\nAgent.start = fail"


def node(cluster, *words, site=None, stdin=subprocess.DEVNULL):
    """Run `swarmpy node`, or that of the package in `site`."""
    command = [sys.executable, "-u", "-m", "swarmpy", "-H", cluster.socket("m1", "SWARMPY_HOST"), "node"]
    done = subprocess.run(
        [*command, *words, "--timeout", "2m"],
        cwd=site,
        stdin=stdin,
        text=True,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        check=False,
    )
    print(done.stdout)
    return done.returncode, done.stdout


def broken_package(folder, module, code):
    site = folder / "site"
    zipfile.ZipFile(io.BytesIO(wheel.build_wheel())).extractall(site)
    with (site / "swarmpy" / module).open("a") as source:
        source.write(f"\n{code}\n")
    return site


def versions(cluster):
    return {(row["SwarmpyVersion"], row["Status"], row["Availability"]) for row in cluster.nodes().values()}
