"""The reverse of the loader: turns the API objects of a cluster into stack files and scripts. Does no I/O."""

from swarmpy.compose.export.files import Export, export
from swarmpy.compose.export.source import Source

__all__ = ["Export", "Source", "export"]
