"""Which problems each receiver is told of, when, and in what words."""
