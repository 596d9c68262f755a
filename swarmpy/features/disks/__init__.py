"""Disk space: monitoring, cleanup of images, and limits on container logs."""
