"""The commands that move a crontab to Gorilla, and that run its lines."""
