"""Converts what earlier releases stored to today's format, so that no other code has to know their formats.

See docs/design/migrations.md.
"""
