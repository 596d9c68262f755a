"""Fakes of restic, its gateway and volumes in use."""
