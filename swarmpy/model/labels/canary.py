"""The steps of a canary: parser for the value of `--canary` and its label."""

import re
from typing import NamedTuple

from swarmpy.model.syntax.durations import NANOSECONDS, parse_duration

LABEL = "io.swarmpy.canary"
MAX_STEPS = 10
MIN_DURATION, MAX_DURATION = NANOSECONDS["s"], 7 * 24 * NANOSECONDS["h"]
_EXAMPLE = "10% or 5%:2m,25%:5m"


class Step(NamedTuple):
    """A share of the traffic, and how long it lasts (ns). With a duration of 0, it lasts until a command."""

    percent: int
    duration: int = 0


def parse(text: str) -> tuple[Step, ...]:
    """Parse steps such as `5%:2m,25%:5m`. Raises ValueError."""
    fields = text.split(",")
    if len(fields) > MAX_STEPS:
        raise ValueError(f"there are {len(fields)} steps: use at most {MAX_STEPS}")
    steps: list[Step] = []
    for field in fields:
        step = _step(field.strip())
        if steps and step.percent <= steps[-1].percent:
            raise ValueError(f"{step.percent}% follows {steps[-1].percent}%: each step needs a larger share")
        steps.append(step)
    return tuple(steps)


def _step(text: str) -> Step:
    if not (match := re.fullmatch(r"([0-9]{1,3})\s*%(?:\s*:\s*(.*))?", text, re.DOTALL)):
        raise ValueError(
            f'"{text[:40]}" is not a step: use a whole percentage and optional duration, such as {_EXAMPLE}'
        )
    if (percent := int(match[1])) > 100:
        raise ValueError(f"{percent}% is more than all of the traffic: use 0% to 100%")
    if match[2] is None:
        return Step(percent)
    try:
        duration = parse_duration(match[2])
    except ValueError:
        duration = 0
    if not MIN_DURATION <= duration <= MAX_DURATION:
        raise ValueError(f"the step {percent}% needs a duration from 1s to 168h, such as {percent}%:2m")
    return Step(percent, duration)
