"""Telemetry service: resource metrics stored on the ring, and alarms on them."""
