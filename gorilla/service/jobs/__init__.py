"""Scheduled jobs: their calendar, their states, and the watch over all of them."""
