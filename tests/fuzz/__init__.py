"""Fuzz tests of every parser of untrusted input; see docs/reference/testing.md."""
