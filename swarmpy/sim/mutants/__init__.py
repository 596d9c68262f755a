"""Planted bugs (mutants) that verify that the simulator detects real defects."""
