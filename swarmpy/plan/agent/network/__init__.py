"""Planners for node networking: links, load balancers, firewall, DNS, attachments and peer probes."""
