"""API endpoint handlers, one module per resource."""
