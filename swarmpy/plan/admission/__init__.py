"""Admission: pure functions that validate a command against the cluster state and compute its changes."""
