"""The Amazon SNS API: topics, subscriptions and the fan-out of published messages."""
