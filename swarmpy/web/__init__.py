"""The dashboard: a local web server that is a client of the daemon's API, and the pages that it serves."""
