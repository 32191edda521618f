"""The service layer: use cases and their ports, independent of HTTP, SQL and PySyncObj.

Each folder imports only those below it:

* ``locks``: acquiring and waiting, reading, overviews, and the rules for names.
* ``access``: authentication, permissions (``rights``) and per-identity limits (``quotas``).
* ``audit``: audited actions, refused requests and incidents, in memory and in the database.
* ``snapshots``: storing them (``writer``), and starting a new cluster from one (``restore``).
* ``history``: holds and waits in the database (``writer``), and queries of them.
* ``replication``: commands into the log, exactly once (``proposals``), and this node's copy of the
  lock table (``replica``).
"""
