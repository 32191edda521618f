"""Raft on one node, without I/O: PySyncObj and the safeguards around it. Begin with ``engine``."""
