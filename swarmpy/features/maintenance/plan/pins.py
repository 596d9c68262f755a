"""Whether a node that runs this version must get it again, for other pins or another source of Python."""

import hashlib
import re
from collections.abc import Mapping
from dataclasses import dataclass

from swarmpy.features.maintenance.plan.order import Refusal
from swarmpy.model.versions import version_key

OTHER_SOURCE = "other-source"


@dataclass(frozen=True, slots=True)
class Pins:
    """What a release was built from."""

    digest: str
    """The SHA-256 of its two lock files."""
    versions: Mapping[str, str]
    """The versions of Python and OpenSSL, by package."""
    has_other_source: bool = False
    """Whether its Python comes from elsewhere than the command asks."""


def from_locks(python_lock: bytes, requirements_lock: bytes) -> Pins:
    """Return the pins of these lock files."""
    digest = hashlib.sha256(python_lock + requirements_lock).hexdigest()
    return Pins(digest, _versions(python_lock.decode(errors="replace")))


def from_report(text: str) -> Pins:
    """Read `sha256sum` of a machine's lock files, lines of its python.lock, and perhaps OTHER_SOURCE."""
    digest = re.search(r"^[0-9a-f]{64}", text, re.MULTILINE)
    return Pins(digest[0] if digest else "", _versions(text), OTHER_SOURCE in text.splitlines())


def difference(name: str, theirs: Pins, ours: Pins) -> str:
    """Describe what reinstalling would change on the node, or return "" if nothing would.

    Raises Refusal if the node has a newer Python or OpenSSL, because a downgrade could remove a security fix.
    """
    changes = []
    for package, version in ours.versions.items():
        installed = theirs.versions.get(package, version)
        if version_key(installed) > version_key(version):
            raise Refusal(
                f"{name} has {package} {installed}, but this CLI pins {version}. Use the checkout that "
                "installed it, or run `python3 deploy/private_python.py update` in this one"
            )
        if installed != version:
            changes.append(f"{package} {version} instead of {installed}")
    if theirs.digest != ours.digest and not changes:
        changes.append("other pinned packages")
    if theirs.has_other_source:
        changes.append("another source of Python")
    return " and ".join(changes)


def _versions(lock: str) -> dict[str, str]:
    return dict(re.findall(r"/(python|openssl)-([0-9][0-9.]{0,20})", lock))
