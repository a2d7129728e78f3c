"""The OpenStack Messaging API v2 (Zaqar), on the same queues as SQS."""
