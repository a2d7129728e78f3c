"""Types that daemons use to report measurements to the telemetry service."""
