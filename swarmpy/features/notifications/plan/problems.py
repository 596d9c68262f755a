"""Receivers that do not accept notifications."""

from collections.abc import Iterator

from swarmpy.plan.problem_types import MINUTE, Facts, Problem


def receiver_problems(facts: Facts) -> Iterator[Problem]:
    """Yield the receivers whose last delivery failed. The other receivers are told."""
    for receiver in facts.state.receivers:
        if receiver.failures:
            yield Problem(
                kind="receiver",
                subject=receiver.id,
                name=receiver.name,
                severity="warning",
                label="Notifications failing",
                detail=receiver.error,
                fix=f"try 'swarmpy notify test {receiver.name}', or replace the receiver",
                delay=10 * MINUTE,
            )
