"""Replaces a user's crontab with a converted one, and tells the cluster."""
