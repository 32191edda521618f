"""Decides, without I/O, whether a node is far slower than the majority of its cluster.

No guarantee of safety depends on this package. Its verdicts only make a follower turn clients away,
or a leader give up its leadership, and either may happen at any time for other reasons
(docs/adr/0036-a-slow-node-steps-aside.md).
"""
