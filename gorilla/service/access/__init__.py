"""Access control: who sends a request, and whether the sender has the right to it."""
