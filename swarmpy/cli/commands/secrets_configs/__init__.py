"""The `swarmpy secret` and `swarmpy config` commands."""
