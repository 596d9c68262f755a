"""The opt-out from `service rebalance`: parser for the value of `--skip-rebalance` and its label."""

SKIP_LABEL = "io.swarmpy.skip-rebalance"


def parse_skip(text: str) -> bool:
    """Parse `true` or `false`. Raises ValueError."""
    if text not in ("true", "false"):
        raise ValueError("use true to keep a rebalance from moving the service's tasks, or false")
    return text == "true"
