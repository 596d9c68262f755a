"""Users whose access is about to expire."""

from collections.abc import Iterator

from swarmpy.plan.problem_types import DAY, Facts, Problem

NOTICE = 7 * DAY


def user_problems(facts: Facts) -> Iterator[Problem]:
    """Yield the users in their last week. One that was given less than two is meant to be temporary."""
    for user in facts.state.users.rows.values():
        if 0 < (left := user.expires_at - facts.wall) <= NOTICE <= (user.expires_at - user.created_at) // 2:
            yield Problem(
                kind="user",
                subject=user.id,
                name=user.name,
                severity="warning",
                label="User expiring",
                detail=f"its token stops working within {'a day' if left <= DAY else 'a week'}",
                fix=f"run 'swarmpy user rotate --expires 90d --grace 1d {user.name}', or remove the user",
            )
