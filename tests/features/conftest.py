"""The core's fixtures, for the tests of every feature."""

from tests.api.conftest import rig
from tests.cli.conftest import daemon, docker, env, swarmpy
from tests.plan.conftest import small_tables_are_large

__all__ = ["daemon", "docker", "env", "rig", "small_tables_are_large", "swarmpy"]
