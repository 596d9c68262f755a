"""The agent's planners: pure functions from assignments and observed state to actions."""
