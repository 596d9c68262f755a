"""Judging a version by the requests that the proxies send to its tasks."""
