"""A running node: builds its parts from the configuration, runs them and stops them."""
