"""Durable consensus: PySyncObj, which only this package uses, with safeguards for its faults."""
