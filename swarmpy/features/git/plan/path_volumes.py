"""The names of the volumes that stand for a repository's paths, such as `shop_path.data.db` for ./data/db.

A name spells out its path. The volumes themselves thus record which paths are volumes, even after `stack rm`.
A database file's has another prefix, as in `shop_file.app--2edb`, because a folder may have the same path.
"""

import re
from urllib.parse import unquote

from swarmpy.model.bundles import is_plain_path
from swarmpy.plan.access.ownership import Owner, specs_of

FOLDER = "path"
FILE = "file"
_ESCAPED = re.compile(rb"[^a-zA-Z0-9_/-]|-(?![a-zA-Z0-9_])")


def volume_name(stack: str, path: str, kind: str = FOLDER) -> str:
    """Return the name for a path. A dot stands for a slash, and --XX for a byte that a name cannot have."""
    escaped = _ESCAPED.sub(lambda match: b"--%02x" % match[0][0], path.encode()).decode()
    return f"{stack}_{kind}.{escaped.replace('/', '.')}"


def path_of(stack: str, name: str, kind: str = FOLDER) -> str:
    """Return the path that a volume of the stack stands for, or ""."""
    path = unquote(name.removeprefix(f"{stack}_{kind}.").replace(".", "/").replace("--", "%"))
    return path if is_plain_path(path) and volume_name(stack, path, kind) == name else ""


def existing(owner: Owner, kind: str = FOLDER) -> set[str]:
    """Return the paths whose volume exists, or is mounted by a service of the stack."""
    names = {volume.name for volume in owner.state.volumes}
    for service in owner.own_services:
        names.update(one.source for spec in specs_of(service) for one in spec.task_template.container.mounts)
    return {path_of(owner.stack, name, kind) for name in names} - {""}
