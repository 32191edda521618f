"""Wraps lines in ``gorilla cron``, and finds the doubts about them."""
