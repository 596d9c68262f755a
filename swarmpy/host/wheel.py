"""Packs the running swarmpy into a wheel, so that `node add` installs the same code on another machine.

An installed swarmpy has neither its source tree nor a build backend, and the project is on no package index.
The wheel is therefore written from the package's own files, in the format of PEP 427. The same files give
the same bytes, which lets install.sh reuse an earlier installation.
"""

import base64
import csv
import hashlib
import io
import tomllib
import zipfile
from importlib import metadata
from pathlib import Path

from swarmpy import __version__
from swarmpy.host.changes import InstallError

WHEEL_NAME = f"swarmpy-{__version__}-py3-none-any.whl"
_PACKAGE = Path(__file__).resolve().parents[1]
_DIST_INFO = f"swarmpy-{__version__}.dist-info"
_WHEEL = "Wheel-Version: 1.0\nGenerator: swarmpy\nRoot-Is-Purelib: true\nTag: py3-none-any\n"
_COPIED_METADATA = ("METADATA", "entry_points.txt", "licenses/LICENSE")


def host_file(name: str) -> bytes:
    """Return the installer or a lock file, which ship in the package. Raises InstallError."""
    try:
        return (_PACKAGE / "host" / name).read_bytes()
    except FileNotFoundError:
        raise InstallError(
            f"{_PACKAGE} lacks host/{name}; reinstall swarmpy from a complete checkout or its wheel"
        ) from None


def build_wheel() -> bytes:
    """Return the content of the wheel. Raises InstallError."""
    files = _package_files()
    for name, text in ((_checkout_metadata() or _installed_metadata()) | {"WHEEL": _WHEEL}).items():
        files[f"{_DIST_INFO}/{name}"] = text.encode()
    files[f"{_DIST_INFO}/RECORD"] = _record(files)
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as archive:
        for name, data in files.items():
            entry = zipfile.ZipInfo(name)  # with a fixed date
            entry.external_attr = 0o100644 << 16
            archive.writestr(entry, data, zipfile.ZIP_DEFLATED)
    return buffer.getvalue()


def _package_files() -> dict[str, bytes]:
    names = (path.relative_to(_PACKAGE.parent) for path in sorted(_PACKAGE.rglob("*")) if path.is_file())
    return {
        name.as_posix(): (_PACKAGE.parent / name).read_bytes()
        for name in names
        if not any(part.startswith(".") or part == "__pycache__" for part in name.parts)
    }


def _checkout_metadata() -> dict[str, str]:
    """Return the metadata of a checkout, or {}. That of an editable installation may be out of date."""
    path = _PACKAGE.parent / "pyproject.toml"
    project = tomllib.loads(path.read_text(encoding="utf-8")).get("project", {}) if path.is_file() else {}
    if project.get("name") != "swarmpy":
        return {}
    fields = [
        "Metadata-Version: 2.1",
        "Name: swarmpy",
        f"Version: {__version__}",
        f"License: {project['license']}",
        f"Requires-Python: {project['requires-python']}",
        *(f"Requires-Dist: {requirement}" for requirement in project["dependencies"]),
    ]
    scripts = ["[console_scripts]", *(f"{name} = {target}" for name, target in project["scripts"].items())]
    return {
        "METADATA": "\n".join([*fields, ""]),
        "entry_points.txt": "\n".join([*scripts, ""]),
        "licenses/LICENSE": (_PACKAGE.parent / "LICENSE").read_text(encoding="utf-8"),
    }


def _installed_metadata() -> dict[str, str]:
    distribution = metadata.Distribution.at(_PACKAGE.parent / _DIST_INFO)
    found = {name: text for name in _COPIED_METADATA if (text := distribution.read_text(name))}
    if "METADATA" not in found:
        raise InstallError(f"there is no {_DIST_INFO} beside {_PACKAGE}; reinstall swarmpy with pip")
    return found


def _record(files: dict[str, bytes]) -> bytes:
    text = io.StringIO()
    writer = csv.writer(text, lineterminator="\n")
    for name, data in files.items():
        digest = base64.urlsafe_b64encode(hashlib.sha256(data).digest()).rstrip(b"=").decode()
        writer.writerow((name, f"sha256={digest}", len(data)))
    writer.writerow((f"{_DIST_INFO}/RECORD", "", ""))
    return text.getvalue().encode()
