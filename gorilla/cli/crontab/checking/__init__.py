"""Finds the lines that would not work under cron, or at the cluster."""
