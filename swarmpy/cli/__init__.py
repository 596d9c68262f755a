"""The `swarmpy` command-line interface."""
