"""HTTP routes: which service gets which requests, and what each node's proxy is to do."""
