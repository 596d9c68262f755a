"""Deterministic simulator: runs the real node code on a simulated clock, network, disk and Engine."""
