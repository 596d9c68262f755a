"""Snapshots of the cluster state and the volumes in a restic repository, and restores from them."""
