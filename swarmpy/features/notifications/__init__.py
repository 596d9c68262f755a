"""Notifications of the cluster's problems to chat, mail and webhooks."""
