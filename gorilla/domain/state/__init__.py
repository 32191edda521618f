"""The replicated state, its indexes and its snapshots. The rules change it."""
