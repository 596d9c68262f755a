"""The `swarmpy network` and `swarmpy net` commands."""
