"""Judging a release by the probes and the requests of its stack's routes, whichever service it changes."""
