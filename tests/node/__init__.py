"""Tests of the node lifecycle."""
