"""Simulation scenarios: a whole cluster, or a Raft group alone."""
