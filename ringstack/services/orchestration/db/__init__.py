"""Database access for stacks, resources, events and software deployments."""
