"""The commands for scheduled jobs."""
