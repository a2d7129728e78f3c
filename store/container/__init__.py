"""Account and container records, and the listings of their shards."""
