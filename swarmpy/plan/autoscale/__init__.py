"""Autoscaling: what a policy means for a spec, the scaling decision, and its explanation."""
