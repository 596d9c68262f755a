"""API handlers for routes, their certificates and their access log."""
