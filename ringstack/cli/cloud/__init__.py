"""Commands that create, start, stop and inspect the cloud on this machine."""
