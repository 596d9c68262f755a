"""Limits enforced by both the CLI and the managers. This module has no imports."""

MAX_REPLICAS = 100_000
"""Replica limit per service; a larger count is assumed to be a typo."""

MAX_PORTS = 1000
"""Maximum published ports per service. Each is stored with every task and adds a rule chain on every node."""

MAX_FILE_BYTES = {"secret": 500 * 1024 - 1, "config": 1000 * 1024 - 1}
"""Maximum size of a secret and of a config, in bytes, as in Swarm."""

MAX_PROJECT_BYTES = 12 * 1024 * 1024
"""The size of all files that a stack mounts from its project. It leaves half of a request to the rest."""
MAX_BUNDLE_ENTRIES = 10_000
"""The number of those files, with their folders and links."""
MAX_BUNDLE_DEPTH = 64

MAX_SPEC_BYTES = 256 * 1024
"""Maximum size of a service spec, in bytes. Every task carries a copy through the Raft log and to its node,
and the service stores both the current and the previous spec.
"""
MAX_EXPOSED_PORTS = 8
"""Exposed ports in a task's status. More than one only serve an error message."""
MAX_PROBES = 8
"""Routes of a task that get a readiness probe. Their answers are stored in its status."""
MAX_ALIASES = 64
"""The names that `container_name` and `links` give one service, counted once for each network."""

MAX_SLOT_FAILURES = 3
MIN_FAILING_SECONDS = 30
"""A deployment has failed once a service's tasks have failed that often over this long. Services often crash
a few times while their database starts.
"""
MAX_START_SECONDS = 1800
"""How long a volume's only writer may take to start, because it may be recovering or migrating its data."""
UNHEALTHY_TIMEOUT = 300
"""Seconds after which a deployment fails for a task that is left running but has never been healthy."""
PENDING_TIMEOUT = 60
"""Seconds that a task of a deployment may remain unschedulable."""
SICK_NODE_TIMEOUT = 30
"""Seconds that work waits for a node that reports a problem. That outlasts a restart of its Engine."""
LAST_LOG_LINES = 10
"""The lines of a failed task's log that are shown beside its error."""
LAST_LOG_LINE_LENGTH = 1000
