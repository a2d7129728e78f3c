"""The handlers of EC2's actions, by resource type."""
