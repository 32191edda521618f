"""The commands of ``gorillad``, and what they share."""
