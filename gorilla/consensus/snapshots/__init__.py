"""Local snapshots: their format, their files, and their transfer to followers."""
