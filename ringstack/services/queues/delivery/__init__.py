"""The delivery of messages from outboxes to the subscribers of SNS topics and Zaqar queues."""
