"""A node's part in snapshots."""
