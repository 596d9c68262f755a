"""Canary releases: a new version runs beside the stable one, with a share of the traffic."""
