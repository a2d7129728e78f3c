"""Database access for networks, ports, routers and related resources."""
