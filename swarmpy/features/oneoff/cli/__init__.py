"""The command `swarmpy run`."""
