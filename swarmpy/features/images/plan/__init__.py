"""Admission of pushed images, and the choice of images to copy."""
