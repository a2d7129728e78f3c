"""The check that all stored data is present, in a running or a stopped cloud."""
