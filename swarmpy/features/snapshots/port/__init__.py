"""Interfaces to restic, its gateway and volumes in use."""
