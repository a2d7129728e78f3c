"""The key manager, which implements the part of Barbican's API that load balancers need."""
