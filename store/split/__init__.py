"""Online splitting and merging of the index ranges of large containers."""
