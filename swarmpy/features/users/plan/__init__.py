"""Admission of users and grants, and problems with their tokens."""
