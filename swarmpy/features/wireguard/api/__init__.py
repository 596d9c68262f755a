"""API handlers for the underlay and the paths between nodes."""
