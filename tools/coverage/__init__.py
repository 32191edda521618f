"""``make coverage``: which branches the tests of ``make ci`` execute, in all of their processes."""
