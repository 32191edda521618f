"""The HTTP API: it reads requests, calls services and presents the results. See ``DESIGN.md``."""
