"""The `LiveVolumes` port: consistent copies of volumes in use. Its modules are imported on first use."""

FROZEN_FILE = "frozen"
"""Lists the frozen containers, in the state directory. It exists only during a freeze, or after a crash."""
