"""Migration scripts, one per revision, numbered in order."""
