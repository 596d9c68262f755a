"""Programs from PyPI and npm, as build contexts that put them on top of a base image.

python -m tests.applications.packaged     download the missing ones into ~/.cache/swarmpy-images
"""

import hashlib
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

from tests.applications.base_images import CACHE


@dataclass(frozen=True)
class Package:
    reference: str
    install: tuple[str, ...]
    """Runs in the empty build context."""
    dockerfile: str

    def context(self) -> Path:
        """Return the build context, which is downloaded once."""
        recipe = hashlib.sha256(repr((self.install[1:], self.dockerfile)).encode()).hexdigest()[:12]
        path = CACHE / f"{self.reference.replace(':', '-')}-{recipe}"
        if not path.exists():
            CACHE.mkdir(parents=True, exist_ok=True)
            with tempfile.TemporaryDirectory(dir=CACHE) as place:
                partial = Path(place, "context")
                partial.mkdir()
                subprocess.run(self.install, cwd=partial, check=True)
                (partial / "Dockerfile").write_text(self.dockerfile)
                partial.rename(path)
        return path


ISSO = Package(
    "isso:0.14",
    (
        *(sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--target", "packages"),
        *("--python-version", "3.11", "--no-compile"),  # the image's
        *("isso==0.14.0", "bleach==6.4.0", "html5lib==1.1", "itsdangerous==2.2.0", "jinja2==3.1.6"),
        *("markupsafe==3.0.4", "mistune==3.4.0", "six==1.17.0", "webencodings==0.6.1", "werkzeug==3.1.9"),
    ),
    "FROM python:3.11\nCOPY packages /packages\nENV PYTHONPATH=/packages\n",
)
VITE = Package(
    "vite:8",
    (
        *("npm", "install", "--silent", "--no-audit", "--no-fund", "--ignore-scripts", "--prefix", "."),
        "vite@8.4.6",
    ),
    "FROM node:26\nCOPY node_modules /node_modules\n",
)


if __name__ == "__main__":
    try:
        for package in (ISSO, VITE):
            package.context()
    except (subprocess.CalledProcessError, OSError) as error:
        sys.exit(f"The applications' packages could not be downloaded: {error}")
