"""A node's part in snapshots and restores."""
