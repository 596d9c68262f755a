"""`--depends-on` and its `-add` and `-rm` forms, and waiting for a service that dependencies hold."""

from typing import Any

from swarmpy.cli.parser.definitions import CommandError, FlagType, ParsedArgs
lazy from swarmpy.model.labels import dependencies

STALL_TIMEOUT = 60.0
"""Seconds that a dependency may keep failing, or have no node, before a wait for it ends."""


def _parse(text: str) -> dict[str, str]:
    return dependencies.parse(text)


DEPENDENCIES = FlagType("list", _parse, many=True)


def apply_dependency_flags(spec: dict[str, Any], parsed: ParsedArgs) -> None:
    """Edit the label. Raises CommandError for the removal of a dependency that the service does not have."""
    if not parsed.has("depends-on", "depends-on-add", "depends-on-rm"):
        return
    labels = spec["Labels"] = spec.get("Labels") or {}
    conditions = dependencies.from_labels(labels)
    for name in sorted({name for entry in parsed.get_list("depends-on-rm") for name in entry}):
        if conditions.pop(name, None) is None:
            present = ", ".join(dependencies.from_labels(labels)) or "none"
            raise CommandError(f"--depends-on-rm: {name} is not a dependency; the service has: {present}")
    for entry in (*parsed.get_list("depends-on"), *parsed.get_list("depends-on-add")):
        conditions |= entry
    labels[dependencies.LABEL] = dependencies.to_label(conditions)
    if not conditions:
        del labels[dependencies.LABEL]


class HoldTimer:
    """Decides when to stop waiting for a held service."""

    def __init__(self) -> None:
        self._stalled_since: float | None = None

    def gives_up(self, held: dict[str, Any], now: float) -> bool:
        """Return whether the wait should fail, given the `held` field of the progress at `now` (seconds)."""
        if held["state"] != "stalled":
            self._stalled_since = None
            return bool(held["state"] == "blocked")
        if self._stalled_since is None:
            self._stalled_since = now
        return now - self._stalled_since >= STALL_TIMEOUT


def describe_hold(held: dict[str, Any]) -> str:
    """Return a line about the `held` field of a service's progress."""
    return f"{'first start' if held['first_start'] else 'update'} held: {held['reason']}"
