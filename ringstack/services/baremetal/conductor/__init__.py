"""The conductor: provisioning transitions, power actions and power synchronization."""
