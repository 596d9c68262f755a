"""Node networking: the reconciler, the network driver's handler, attachments, probes and diagnostics."""
