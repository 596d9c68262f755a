"""Pushed images on this node: the blob store on disk, and the Engine's export and load."""
