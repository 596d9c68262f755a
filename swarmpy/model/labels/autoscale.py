"""The autoscaling policy: parser for the value of `--autoscale` and its label."""

import re
from typing import NamedTuple

from swarmpy.model.limits import MAX_REPLICAS
from swarmpy.model.syntax.durations import NANOSECONDS, parse_duration

LABEL = "io.swarmpy.autoscale"
DEFAULT_WINDOW, MIN_WINDOW, MAX_WINDOW = 5 * NANOSECONDS["m"], 10 * NANOSECONDS["s"], NANOSECONDS["h"]
MAX_PERCENT = 10_000
_KEYS = ("min", "max", "cpu", "memory", "window")
_EXAMPLE = "min=2,max=10,cpu=70"


class Policy(NamedTuple):
    """Replica bounds, usage targets in percent (0 for none) and the stabilization window (ns)."""

    min: int
    max: int
    cpu: int = 0
    memory: int = 0
    window: int = DEFAULT_WINDOW

    def clamp(self, replicas: int) -> int:
        """Return the nearest count within the bounds."""
        return max(self.min, min(replicas, self.max))


def parse(text: str) -> Policy:
    """Parse a policy such as `min=2,max=10,cpu=70,window=5m`. Raises ValueError."""
    fields: dict[str, str] = {}
    for field in text.split(","):
        key, equals, value = (part.strip() for part in field.partition("="))
        if not equals or key not in _KEYS:
            raise ValueError(
                f'"{field.strip()[:40]}" is not a setting: use KEY=VALUE with the keys {", ".join(_KEYS)}, '
                f"such as {_EXAMPLE}"
            )
        if key in fields:
            raise ValueError(f"{key} is given twice: keep one")
        fields[key] = value
    if "max" not in fields:
        raise ValueError(f"max is missing: set the highest number of replicas, such as {_EXAMPLE}")
    if not fields.keys() & {"cpu", "memory"}:
        raise ValueError(f"there is no target: set cpu or memory to a percentage, such as {_EXAMPLE}")
    low, high = (_number(key, fields.get(key, "1"), MAX_REPLICAS) for key in ("min", "max"))
    if low > high:
        raise ValueError(f"min ({low}) is greater than max ({high}): lower min or raise max")
    cpu, memory = (
        _number(key, fields[key].removesuffix("%"), MAX_PERCENT) if key in fields else 0
        for key in ("cpu", "memory")
    )
    return Policy(low, high, cpu, memory, _window(fields["window"]) if "window" in fields else DEFAULT_WINDOW)


def _number(key: str, text: str, highest: int) -> int:
    if not re.fullmatch(r"[0-9]{1,9}", text) or not 1 <= int(text) <= highest:
        noun = "number" if key in ("min", "max") else "percentage"
        raise ValueError(f"{key} must be a whole {noun} from 1 to {highest}")
    return int(text)


def _window(text: str) -> int:
    try:
        window = parse_duration(text)
    except ValueError:
        window = 0
    if not MIN_WINDOW <= window <= MAX_WINDOW:
        raise ValueError("window must be a duration from 10s to 1h, such as 90s or 5m")
    return window
