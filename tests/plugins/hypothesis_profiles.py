"""Hypothesis draws the same examples on every run; `--hypothesis-profile explore` draws new ones.

Each `@given` test becomes two cases. `make test` runs one with a quarter of `max_examples`, and the shards
run `[all-examples]`.
"""

from collections.abc import Generator

import pytest
from hypothesis import HealthCheck, is_hypothesis_test, settings
from hypothesis.internal.conjecture import providers

_DIVISOR = "examples_divisor"
_MIN_EXAMPLES = 10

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


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if is_hypothesis_test(metafunc.function) and not metafunc.definition.get_closest_marker("full"):
        metafunc.fixturenames.append(_DIVISOR)
        few = pytest.param(4, id=pytest.HIDDEN_PARAM)
        metafunc.parametrize(_DIVISOR, [few, pytest.param(1, id="all-examples", marks=pytest.mark.full)])


@pytest.hookimpl(wrapper=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> Generator[None, object, object]:
    """Divide the test's examples. Hypothesis has no public way to change the settings of a decorated test."""
    if not hasattr(pyfuncitem, "callspec") or _DIVISOR not in pyfuncitem.callspec.params:
        return (yield)
    declared = pyfuncitem.function._hypothesis_internal_use_settings
    divided = max(declared.max_examples // pyfuncitem.callspec.params[_DIVISOR], _MIN_EXAMPLES)
    fewer = settings(declared, max_examples=min(divided, declared.max_examples))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(pyfuncitem.function, "_hypothesis_internal_use_settings", fewer)
        return (yield)
