"""Field-by-field comparison of specs."""

from collections.abc import Iterator
from typing import Any

import msgspec

from swarmpy.features.stacks.plan.deploy.model import Difference
from swarmpy.model.specs import FileReference


def differences(old: Any, new: Any, path: str = "") -> Iterator[Difference]:
    """Yield the fields in which two typed specs differ. An absent field equals its default."""
    if old == new:
        return
    if isinstance(old, msgspec.Struct) and type(old) is type(new):
        for name, encoded in zip(old.__struct_fields__, old.__struct_encode_fields__, strict=True):
            yield from differences(getattr(old, name), getattr(new, name), f"{path}.{encoded}".lstrip("."))
    elif isinstance(old, dict) and isinstance(new, dict):
        for key in sorted(old.keys() | new.keys()):
            yield from differences(old.get(key), new.get(key), f"{path}[{key}]")
    elif isinstance(old, tuple) and isinstance(new, tuple) and (keyed := _index_entries(path, old, new)):
        yield from differences(keyed[0], keyed[1], path)
    else:
        yield Difference(path, msgspec.to_builtins(old), msgspec.to_builtins(new))


def changed_paths(old: Any, new: Any) -> set[str]:
    """Return the paths of the `differences`, without the empty sections that Docker's CLI adds unasked."""
    return {item.path for item in differences(old, new) if item.old is not None or not _is_blank(item.new)}


def _is_blank(value: Any) -> bool:
    return isinstance(value, dict) and all(not item or _is_blank(item) for item in value.values())


def _index_entries(path: str, *lists: tuple[Any, ...]) -> list[dict[str, Any]] | None:
    """Key environment variables by name and files by path. Return None if that would hide the difference."""
    if path.endswith(".Env"):
        keyed = [dict(entry.partition("=")[::2] for entry in item) for item in lists]
    else:
        keyed = [{entry.path: entry for entry in item if isinstance(entry, FileReference)} for item in lists]
    return keyed if keyed[0] != keyed[1] else None
