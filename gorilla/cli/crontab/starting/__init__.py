"""Starts the job of a crontab line: ``gorilla cron`` and ``gorilla job run``."""
