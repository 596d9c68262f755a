"""Settings for the whole suite. docs/reference/testing.md describes the commands and markers."""

from __future__ import annotations

import os
import signal

pytest_plugins = [
    "pytester",
    "tests.plugins.cluster",
    "tests.plugins.debian13",
    "tests.plugins.event_loops",
    "tests.plugins.garbage",
    "tests.plugins.hypothesis_profiles",
    "tests.plugins.pickle_guard",
    "tests.plugins.prerequisites",
    "tests.plugins.resume",
    "tests.plugins.scheduling",
]

# Other users read files that tests write, such as an ssh server's /etc/passwd or a bind mount's content.
os.umask(0o022)

# A developer's current context must never send a test's command to a real cluster.
os.environ["SWARMPY_CONTEXT"] = "default"
os.environ.pop("SWARMPY_TOKEN", None)

if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    # A shell starts background jobs with SIGINT ignored, and the processes that tests start would inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)
