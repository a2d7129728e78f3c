"""The service catalog: regions, services and endpoints."""
