"""Database access for servers, hosts, flavors and related resources."""
