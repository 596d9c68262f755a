"""Settings for the whole suite. docs/reference/testing.md describes the commands and markers."""

from __future__ import annotations

import signal

from hypothesis import HealthCheck, settings

pytest_plugins = [
    "pytester",
    "tests.plugins.event_loops",
    "tests.plugins.pickle_guard",
    "tests.plugins.prerequisites",
    "tests.plugins.scheduling",
]

if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    # A shell starts background jobs with SIGINT ignored, and the processes that tests start would inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)

# The same examples on every run, and no verdict that depends on the machine's speed.
# `--hypothesis-profile explore` draws new examples instead.
settings.register_profile(
    "seeded", derandomize=True, database=None, deadline=None, suppress_health_check=[HealthCheck.too_slow]
)
settings.register_profile("explore", settings.get_profile("seeded"), derandomize=False, print_blob=True)
settings.load_profile("seeded")
