"""Tests of the lab's commands and cleanup."""
