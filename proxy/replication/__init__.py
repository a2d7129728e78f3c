"""One-way bucket replication. See docs/internals/replication.md."""
