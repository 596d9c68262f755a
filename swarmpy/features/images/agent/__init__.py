"""Fetches pushed images into a node's Engine, and copies images between nodes."""
