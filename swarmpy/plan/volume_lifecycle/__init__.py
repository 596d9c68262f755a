"""Planners that record, share, hold and move volumes, and their reports.

They create and place tasks, so they are above the orchestrator. The queries are below it, in `plan.volumes`.
"""
