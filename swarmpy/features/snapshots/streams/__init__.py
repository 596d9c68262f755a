"""Requests to repositories and nodes that the API and the leader share."""
