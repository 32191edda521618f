"""One reader for each kind of value that people write, for nodes, clients and the command line.

A reader takes what has one reading, and raises a ``ValueError`` with the cause and the remedy for
anything else. Its caller adds the name of the option or setting. No message repeats a secret. Only
the standard library is used, because a client has none of the server's packages.
"""
