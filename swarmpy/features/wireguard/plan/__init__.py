"""The leader's part of the WireGuard underlay: addresses, keys, each pair's path, and switching."""
