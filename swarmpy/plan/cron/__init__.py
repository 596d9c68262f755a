"""Scheduled jobs: when runs start and end, and how they are reported."""
