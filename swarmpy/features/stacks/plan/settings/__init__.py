"""A stack's settings: how operators change them, and what a deployment says about them."""
