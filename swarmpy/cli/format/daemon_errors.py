"""Docker's words in the daemon's answers, as those who typed `swarmpy` know them.

The API speaks like Docker's, because its clients compare texts; a hint such as `docker swarm init` is of
no use to a user who never typed `docker`. What belongs here: the one translation, used where answers are
printed.
What does not: anything else about texts.
"""

from __future__ import annotations

import re

_TOP_LEVEL_COMMANDS = "init|join|join-token|leave"
"""Verbs of `docker swarm` that are commands of their own here."""
_COMMAND_GROUPS = "swarm|node|service|network|stack|secret|config|info"
_SWARM_COMMAND_RE = re.compile(rf"\bdocker swarm (?=(?:{_TOP_LEVEL_COMMANDS})\b)")
_COMMAND_GROUP_RE = re.compile(rf"\bdocker (?=(?:{_COMMAND_GROUPS})\b)")


def rewrite_docker_commands(text: str) -> str:
    """The text with Docker's commands as ours. What is about the Engine (`docker run`) stays as it is."""
    return _COMMAND_GROUP_RE.sub("swarmpy ", _SWARM_COMMAND_RE.sub("swarmpy ", text))
