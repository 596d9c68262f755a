"""Releases that failed."""

from collections.abc import Iterator
from urllib.parse import quote

from swarmpy.features.stacks.plan.releases import undo
from swarmpy.plan.lookup.stacks import is_followed
from swarmpy.plan.problem_types import EVENT_LIFETIME, Facts, Problem
from swarmpy.plan.problems.services import with_outage
from swarmpy.plan.releases import history


def release_problems(facts: Facts) -> Iterator[Problem]:
    """Yield a problem for each release that failed recently. An automatic rollback does not supersede it."""
    for release in facts.state.releases.rows.values():
        if (
            release.state != "failed"
            or release.is_standalone
            or facts.now - release.ended_at > EVENT_LIFETIME
        ):
            continue
        later = [
            item for item in history.releases_of(facts.state, release.stack) if item.number > release.number
        ]
        is_pushed = release.source == "deploy" and release.commit and is_followed(facts.state, release.stack)
        origin = f" of commit {release.commit[:7]}" if is_pushed else ""
        remedy = "push a fix" if is_pushed else "deploy again or roll back"
        if release.restores:
            remedy = "deploy a version that works"
        advice = undo.advice(facts.state, release, facts.now)
        recorded = undo.advice(facts.state, release, release.ended_at)
        fix = f"see 'swarmpy stack history {release.stack}', then {remedy}"
        is_superseded = any(
            item.data or item.source != "rollback" or item.number > release.number + 1 for item in later
        )
        # The problem stays open if a job has run: the old code is back, but may fail on the job's changes.
        has_run = undo.jobs_run(facts.state, release) or undo.first_failure(facts.state, release) != release
        is_open = advice and not is_superseded and has_run
        problem = Problem(
            kind="release",
            subject=release.id,
            name=release.stack,
            severity="warning",
            label=f"Release {release.number}{origin} failed",
            detail=release.reason.removesuffix(f"; {recorded}"),
            fix=f"{advice}; or {remedy}" if advice else fix,
            link=f"stacks/{quote(release.stack, safe='')}",
            stack=release.stack,
            occurred_at=0 if is_open else release.ended_at,
            delay=0,
            superseded=is_superseded,
        )
        yield with_outage(
            facts.state, problem, map(facts.state.service_named, () if later else release.failed)
        )
