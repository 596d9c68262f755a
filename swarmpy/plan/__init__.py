"""Planners: pure functions from the time and cluster state to a Plan."""
