"""Floating addresses: what is stored about one, and what the leader and the nodes tell each other."""

from __future__ import annotations

from swarmpy.model.codec import StrictStruct


class Floating(StrictStruct, frozen=True, kw_only=True):
    """The part of an `Address` that only a floating IP address has."""

    router_id: int = 0
    """The VRRP virtual router ID, from 1 to 255."""
