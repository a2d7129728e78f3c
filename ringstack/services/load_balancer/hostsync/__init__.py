"""The API side of the exchange with hosts: desired state, reports and recovery."""
