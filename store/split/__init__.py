"""Online splitting of the index ranges of large containers."""
