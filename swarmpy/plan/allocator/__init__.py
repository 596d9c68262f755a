"""Allocation of subnets, VXLAN IDs, IP addresses and published ports."""
