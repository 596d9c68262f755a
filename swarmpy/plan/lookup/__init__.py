"""Lookups in the cluster state: users' references to objects and tasks, a stack's objects, and the routes."""
