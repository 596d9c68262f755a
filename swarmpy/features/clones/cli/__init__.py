"""The command `swarmpy stack clone`."""
