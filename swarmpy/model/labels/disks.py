"""The cluster labels that set the disk threshold and log rotation."""

THRESHOLD_LABEL = "io.swarmpy.disk-threshold"
ROTATION_LABEL = "io.swarmpy.log-rotation"
ON, OFF = "on", "off"
DEFAULT_THRESHOLD, MIN_THRESHOLD, MAX_THRESHOLD = 85, 10, 95


def parse_threshold(text: str) -> int:
    """Return the percentage in the label's value, or 0 for `off`. Raises ValueError."""
    if text == OFF:
        return 0
    if text.removesuffix("%") not in map(str, range(MIN_THRESHOLD, MAX_THRESHOLD + 1)):
        raise ValueError(
            f"invalid disk threshold {text!r}: use a percentage from {MIN_THRESHOLD} to {MAX_THRESHOLD}, "
            f"or {OFF}"
        )
    return int(text.removesuffix("%"))


def parse_rotation(text: str) -> bool:
    """Return whether the label's value turns log rotation on. Raises ValueError."""
    if text not in (ON, OFF):
        raise ValueError(f"invalid log rotation {text!r}: use {ON} or {OFF}")
    return text == ON
