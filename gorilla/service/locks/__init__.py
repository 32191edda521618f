"""Locks: acquiring and waiting, releasing, reading, and the rules for their names."""
