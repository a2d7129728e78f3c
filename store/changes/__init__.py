"""The durable record of object changes, and its delivery (docs/internals/change-record.md)."""
