"""Readable Compose notation for durations, sizes, CPUs and file modes, and YAML output."""

from decimal import Decimal
from typing import Any

import yaml

from swarmpy.compose.project import Dumper
from swarmpy.model.syntax.durations import NANOSECONDS


class Octal(int):
    """A file mode, which is written with a leading zero."""


class _Dumper(Dumper):
    def increase_indent(self, flow: bool = False, indentless: bool = False) -> None:
        """Indent the items of a list below their key."""
        super().increase_indent(flow, False)


_Dumper.add_representer(Octal, lambda out, mode: out.represent_scalar("tag:yaml.org,2002:int", f"0{mode:o}"))


def dump(document: dict[str, Any]) -> str:
    """Return YAML in which no value is subject to interpolation."""
    return yaml.dump(_escaped(document), Dumper=_Dumper, sort_keys=False, allow_unicode=True, width=2**30)


def _escaped(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _escaped(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_escaped(item) for item in value]
    return value.replace("$", "$$") if isinstance(value, str) else value


def compact(**values: Any) -> dict[str, Any]:
    """Return a mapping without None and empty collections. Zero and false stay."""
    return {key: value for key, value in values.items() if value not in (None, "", [], {})}


def duration(nanoseconds: int | None) -> str | None:
    """Format a duration, such as 1m30s or 500ms, or return None if it is unset."""
    if nanoseconds is None:
        return None
    text = ""
    rest = abs(nanoseconds)
    for unit in ("h", "m", "s", "ms", "us", "ns"):
        count, rest = divmod(rest, NANOSECONDS[unit])
        if count:
            text += f"{count}{unit}"
    return ("-" if nanoseconds < 0 else "") + (text or "0s")


def size(count: int | None) -> str | None:
    """Bytes in the largest unit that is exact, such as 512M."""
    if not count:
        return None
    for unit, scale in (("G", 1 << 30), ("M", 1 << 20), ("K", 1 << 10)):
        if count % scale == 0:
            return f"{count // scale}{unit}"
    return str(count)


def cpus(nano_cpus: int | None) -> str | None:
    """Format a CPU amount, such as 0.5, or return None if it is unset."""
    return f"{Decimal(nano_cpus).scaleb(-9).normalize():f}" if nano_cpus else None
