"""Who may make a call and see its answer, and the record of those who did."""
