"""The opt-out from checkpoints: parser for the value of `--checkpoint` and its label."""

LABEL = "io.swarmpy.checkpoint"


def parse(text: str) -> bool:
    """Parse `true` or `false`. Raises ValueError."""
    if text not in ("true", "false"):
        raise ValueError("use false to run new images without a copy of the service's volumes, or true")
    return text == "true"
