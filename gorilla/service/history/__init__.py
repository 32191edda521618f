"""The history in the database: who held what, when, why it ended, and who waited in vain."""
