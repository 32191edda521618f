"""What one limping node costs the clients of the others: ``make bench-limping``."""
