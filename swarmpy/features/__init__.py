"""What the cluster can run without, one folder for each feature.

The core never imports them. Each has a module `feature`, which implements `node.feature.Feature`, and the
roles that it needs. CONTRIBUTING.md shows how to add one.
"""
