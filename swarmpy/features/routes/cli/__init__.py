"""`swarmpy route`: the HTTP routes of all services."""
