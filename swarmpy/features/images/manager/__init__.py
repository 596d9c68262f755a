"""A manager's copy of the pushed images."""
