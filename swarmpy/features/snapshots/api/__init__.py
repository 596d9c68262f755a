"""The API of snapshots and restores."""
