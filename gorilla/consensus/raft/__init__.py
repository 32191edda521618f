"""Raft on one node, without I/O: PySyncObj and the guards around it. Begin with ``engine``."""
