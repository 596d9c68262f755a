"""Hypothesis draws the same examples on every run; `--hypothesis-profile explore` draws new ones."""

from collections.abc import Iterator

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers

# No deadline and no health check for speed: a verdict must not depend on how busy the machine is.
settings.register_profile(
    "seeded", derandomize=True, database=None, deadline=None, suppress_health_check=[HealthCheck.too_slow]
)
settings.register_profile("explore", settings.get_profile("seeded"), derandomize=False, print_blob=True)
settings.load_profile("seeded")


@pytest.fixture(scope="session", autouse=True)
def examples_independent_of_imports() -> Iterator[None]:
    """Hypothesis mixes in literals from the modules imported so far, which depends on the tests that a worker ran
    before. It has no setting for that."""
    with pytest.MonkeyPatch.context() as patch:
        if settings().derandomize:
            patch.setattr(providers, "_get_local_constants", providers.Constants)
        yield
