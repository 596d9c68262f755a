"""Autoscaling: the scaling decision and its explanation."""
