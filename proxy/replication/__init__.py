"""The rules and states of bucket replication. See docs/internals/replication.md."""
