"""Floating addresses with keepalived."""
