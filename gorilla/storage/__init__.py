"""Gorilla's SQL layer: snapshots, history, their schema, and the embedded PostgreSQL."""
