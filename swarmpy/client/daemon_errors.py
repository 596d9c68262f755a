"""Rewriting of `docker` command hints in daemon errors.

The API returns Docker's exact messages because clients match on them. The CLI rewrites hints such as `docker
swarm init` to the swarmpy equivalent before printing.
"""

from __future__ import annotations

import re

_TOP_LEVEL_COMMANDS = "init|join|join-token|leave"
"""Subcommands of `docker swarm` that are top-level commands in swarmpy."""
_COMMAND_GROUPS = "swarm|node|service|network|stack|secret|config|info"
_SWARM_COMMAND_RE = re.compile(rf"\bdocker swarm (?=(?:{_TOP_LEVEL_COMMANDS})\b)")
_COMMAND_GROUP_RE = re.compile(rf"\bdocker (?=(?:{_COMMAND_GROUPS})\b)")


def rewrite_docker_commands(text: str) -> str:
    """Replace Swarm commands in `text` with swarmpy's. Engine commands such as `docker run` are kept."""
    return _COMMAND_GROUP_RE.sub("swarmpy ", _SWARM_COMMAND_RE.sub("swarmpy ", text))
