"""Tests of the WireGuard underlay."""
