"""What the core derives from route labels: network tables, readiness and outages.

The allocator, the dispatcher and updates need these. The proxy and certificates are in `features.routes`.
"""
