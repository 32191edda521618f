"""Text utilities: decoding and escaping, formatting of quantities, and shell quoting."""
