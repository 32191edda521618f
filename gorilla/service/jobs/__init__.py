"""Scheduled jobs: their calendar, their states, and what has changed; see DESIGN.md."""
