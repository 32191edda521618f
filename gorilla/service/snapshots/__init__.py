"""Snapshots in the database, which outlive the cluster: taking, restoring and drilling."""
