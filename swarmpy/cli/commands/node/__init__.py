"""The `swarmpy node` commands."""
