"""Pages for queues and topics."""
