"""The WireGuard tunnel: the kernel's device or wireguard-go, its firewall, and probes through it."""
