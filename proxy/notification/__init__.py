"""Bucket notifications: events about S3 and Swift writes, sent to queues and topics."""
