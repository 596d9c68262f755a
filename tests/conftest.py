"""Settings for the whole suite. docs/reference/testing.md describes the commands and markers."""

import os
import signal

import pytest

pytest_plugins = [
    "pytester",
    "tests.plugins.alone",
    "tests.plugins.cluster",
    "tests.plugins.debian13",
    "tests.plugins.event_loops",
    "tests.plugins.garbage",
    "tests.plugins.hypothesis_profiles",
    "tests.plugins.pickle_guard",
    "tests.plugins.prerequisites",
    "tests.plugins.resume",
    "tests.plugins.scheduling",
    "tests.plugins.shards",
]

# A failed assertion in these support modules shows its values, as one in a test module does.
pytest.register_assert_rewrite(
    "tests.adapters.raft.journals",
    "tests.adapters.raft.programs",
    "tests.adapters.raft.stragglers",
    "tests.adapters.rsync_copy",
    "tests.api.access.calls",
    "tests.api.clients",
    "tests.api.resources.network_calls",
    "tests.contracts.balancer_lab",
    "tests.contracts.dns_zones",
    "tests.contracts.drbd_pair",
    "tests.e2e.database",
    "tests.e2e.outsider",
    "tests.e2e.task_commands",
    "tests.features.notifications.harness",
    "tests.features.snapshots.gateway_rig",
    "tests.manager.follower",
    "tests.plan.agent.network_harness",
    "tests.plan.canary.split_harness",
    "tests.plan.oracle",
    "tests.sim.scenarios.disaster",
    "tests.sim.scenarios.split_brain",
    "tests.upgrade.stored_features",
)

# Other users read files that tests write, such as an ssh server's /etc/passwd or a bind mount's content.
os.umask(0o022)

# A developer's current context must never send a test's command to a real cluster.
os.environ["SWARMPY_CONTEXT"] = "default"
os.environ.pop("SWARMPY_TOKEN", None)

if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    # A shell starts background jobs with SIGINT ignored, and the processes that tests start would inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)
