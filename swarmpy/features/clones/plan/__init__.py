"""Decides what a clone is made of, and admits it. Its limits are in features/stacks/plan/copies."""
