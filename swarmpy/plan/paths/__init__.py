"""Broken overlay paths: which tasks and nodes lose their traffic, and which tasks move to another node."""
