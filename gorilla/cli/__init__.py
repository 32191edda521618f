"""``gorilla``, the command line for people and scripts. It uses the Python client over HTTP.

``app`` finds the command, ``options`` has what commands are declared with, and ``invocation`` what
they are given. Each noun is a module or a package of its name; ``NOUNS`` in ``app`` lists them.
"""
