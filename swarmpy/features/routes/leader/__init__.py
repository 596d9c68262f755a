"""The leader's services for HTTP routes."""
