"""The `swarmpy service` commands."""
