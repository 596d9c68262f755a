"""The client of the daemon's API, over a Unix socket or ssh. The CLI and the dashboard use it."""
