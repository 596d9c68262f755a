"""The managers' part in notifications. docs/design/problems.md has the design."""
