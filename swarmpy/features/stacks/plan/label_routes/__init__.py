"""What a deployment makes of labels for other proxies: routes, protections, or a question to the owner."""
