"""Task execution: the worker loop, Engine actions, image pulls and readiness polling."""
