"""The cluster label that sets how many releases of each stack are kept."""

LABEL = "io.swarmpy.release-history-limit"
DEFAULT_LIMIT, MAX_LIMIT = 10, 100


def parse_limit(text: str) -> int:
    """Return the number in the label's value. Raises ValueError."""
    if text not in map(str, range(1, MAX_LIMIT + 1)):
        raise ValueError(f"invalid release history limit {text!r}: use a number from 1 to {MAX_LIMIT}")
    return int(text)
