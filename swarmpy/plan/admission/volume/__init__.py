"""Admission of volume commands, and of the volumes in service specs."""
