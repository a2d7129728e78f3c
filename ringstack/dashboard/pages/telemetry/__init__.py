"""Pages for metrics, alarms and usage."""
