"""The way to the replicated state: commands in through the log, reads from the replica."""
