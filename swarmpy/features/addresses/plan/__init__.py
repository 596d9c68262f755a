"""Pure decisions about floating addresses and DNS names."""
