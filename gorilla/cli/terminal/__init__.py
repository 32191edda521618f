"""Terminal input and output: tables, live displays, time formats and signal handling."""
