"""Seeded random runs of a client's life cycle; see ../DESIGN.md."""
