"""Gives a user's jobs back to plain cron, and tells the cluster."""
