"""Pages for networks, routers, floating IPs and security groups."""
