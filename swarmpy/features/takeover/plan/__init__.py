"""The pure decisions of a take-over."""
