"""Decisions about disk space: thresholds, which images to remove, and limits on logs."""
