"""Random and damaged input for the parsers of a node, as strangers can send it.

``make fuzz`` runs it for long, ``tests/unit/support/test_fuzzing.py`` for a moment. Another port is
another module with a function that returns its :class:`Target`, and a line in ``__main__.TARGETS``.
"""
