"""Scheduler: assigns tasks to nodes."""
