"""``gorillad snapshots drill``: restores a snapshot into a scratch cluster, and compares it."""
