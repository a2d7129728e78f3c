"""Commands that manage nodes, the ring and stored data."""
