"""The drivers for management controllers."""
