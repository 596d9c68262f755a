"""How long connection draining may delay the stop of a task, and with it the start of its replacement."""

ACK_TIMEOUT = 10.0
"""Seconds to wait for acknowledgements. Slow nodes have been measured at up to 3 s."""
DEFAULT_DRAIN_DELAY = 1.0
"""Default seconds between the last acknowledgement and the stop signal."""
MAX_DRAIN_DELAY = 3600.0
DRAIN_LABEL = "io.swarmpy.drain-delay"
"""Service label: seconds between removal from load balancing and the stop signal."""


def drain_delay(labels: dict[str, str]) -> float:
    """Return the drain delay in seconds from the service labels, or the default if it is missing or
    invalid.
    """
    seconds = parse_drain_delay(labels.get(DRAIN_LABEL, ""))
    return DEFAULT_DRAIN_DELAY if seconds is None else seconds


def parse_drain_delay(text: str) -> float | None:
    """Parse a drain delay in seconds. Return None if it is invalid or out of range."""
    try:
        seconds = float(text)
    except ValueError:
        return None
    return seconds if 0 <= seconds <= MAX_DRAIN_DELAY else None
