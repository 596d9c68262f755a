"""The `swarmpy stack` commands."""
