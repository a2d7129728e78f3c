"""The index of a device, which is derived from its log."""
