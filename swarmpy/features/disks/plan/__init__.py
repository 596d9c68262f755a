"""Decisions about disk space: when a disk is filling, which images to remove, and limits on logs."""
