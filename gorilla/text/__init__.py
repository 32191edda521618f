"""Text utilities: decoding and escaping, prefixes, formatting of quantities, and shell quoting."""
