"""Prometheus metrics: `endpoint` serves them, and `families` declares and computes them."""
