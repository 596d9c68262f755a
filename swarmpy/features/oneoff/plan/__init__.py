"""Pure decisions about one-off commands."""
