"""Decisions about the cluster as a whole: CA rotation, garbage collection and disk settings."""
