"""Lab errors."""


class LabError(Exception):
    """A user-facing lab error. The message states what failed, why, and what to do."""
