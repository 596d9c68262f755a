"""Finds the folders of a checkout in which git would ignore every new file. It runs in the sandbox."""

from collections.abc import Callable
from pathlib import Path

_NEW_FILE = "9f3c1e7a"
"""An arbitrary file name that no `.gitignore` pattern is likely to mention."""


def folders(tree: Path, git: Callable[..., str]) -> set[str]:
    """Return the folders in which git would ignore every new file, as paths relative to `tree`.

    `git` is `remote.git`. Each folder is probed with a new file name, both without an extension and with each
    extension of its committed files. So a code folder whose rules are `*` and `!*.py` does not count.
    """
    probes = {
        f"./{folder.relative_to(tree)}/{_NEW_FILE}{suffix}": folder.relative_to(tree)
        for folder, _, names in tree.walk()
        for suffix in {"", *(Path(name).suffix for name in names)}
    }
    command = ("-C", str(tree), "--work-tree=.", "check-ignore", "--no-index", "--stdin", "-z")
    ignored = set(git(*command, stdin="\0".join(filter(str.isprintable, probes)), also_ok=1).split("\0"))
    others = {probes[probe] for probe in probes.keys() - ignored}
    others.update([parent for folder in others for parent in folder.parents])
    return {str(folder) for folder in set(probes.values()) - others} - {"."}
