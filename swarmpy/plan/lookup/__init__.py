"""Lookups in the cluster state: references to objects and tasks, stacks, routes, and what a service needs."""
