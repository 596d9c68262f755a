"""`swarmpy service restore`."""
