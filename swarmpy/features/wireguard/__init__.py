"""A WireGuard mesh under the overlay networks."""
