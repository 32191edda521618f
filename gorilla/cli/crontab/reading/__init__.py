"""Reads crontabs as cron and its shell do; changes nothing."""
