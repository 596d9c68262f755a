"""Broken overlay paths: the leader's verdicts on the nodes, and the moves of tasks that they call for."""
