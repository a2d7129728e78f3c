"""HTTP handlers of the Alarming API."""
