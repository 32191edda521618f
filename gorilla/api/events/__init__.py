"""The event streams of a node: who watches, and what is sent to them."""
