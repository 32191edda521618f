"""Years of scheduled jobs at the API of in-memory nodes, on virtual time.

``shared_locks`` plays jobs that share their locks, through outages and lost runs. Five modules
play users who make mistakes: ``users`` lists them, ``timeline`` plans a year, ``machines`` plays it
on a ``cluster``, ``oracle`` judges what the nodes say, and ``alerts`` judges what Prometheus says.

A ``site`` with a notifier has ``troubles`` that come together. It records the ``facts``, by which a
``reader`` judges the messages.
"""
