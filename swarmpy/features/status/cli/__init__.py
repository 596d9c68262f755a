"""The `swarmpy status` command."""
