"""Checks the scripts of this tree: ``make lint-scripts``."""
