"""Orchestration: scaling, restarting, updating and reaping the tasks of a service."""
