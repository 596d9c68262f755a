"""One-off commands: `swarmpy run`. docs/design/one-off.md has the design."""
