"""Compose file loader: turns Compose files into Docker API specs without contacting a daemon.

`load` parses, interpolates, validates and merges the files. `convert` builds the specs of one stack.
"""

from swarmpy.compose.errors import ComposeError
from swarmpy.compose.from_docker import explain_updates
from swarmpy.compose.loader import load
from swarmpy.compose.project import Project
from swarmpy.compose.stack import Stack, convert

__all__ = ["ComposeError", "Project", "Stack", "convert", "explain_updates", "load"]
