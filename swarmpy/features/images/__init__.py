"""Pushed images, which managers store and nodes fetch without a registry."""
