"""Hypothesis draws the same examples on every run; `--hypothesis-profile explore` draws new ones."""

from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers

# No deadline and no health check for speed: a verdict must not depend on how busy the machine is.
settings.register_profile(
    "seeded", derandomize=True, database=None, deadline=None, suppress_health_check=[HealthCheck.too_slow]
)
settings.register_profile("explore", settings.get_profile("seeded"), derandomize=False, print_blob=True)
settings.load_profile("seeded")


def pytest_sessionstart() -> None:
    """Hypothesis mixes in literals from the modules imported so far, which depends on the tests that a worker ran
    before, and it parses all of those modules to find them. It has no setting for that."""
    if settings().derandomize:
        providers._get_local_constants = providers.Constants
