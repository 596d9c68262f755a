"""Invariant checkers that observe a simulation and report violations."""
