"""Plans of deployments, and the releases that carry them out."""
