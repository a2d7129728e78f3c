"""Data placement: devices, policies, immutable ring epochs and the ring builder."""
