"""The rules of the lock table: what each command, and the passing of time, does to the state."""
