"""The load-balancing service, which implements Octavia's API v2 with HAProxy."""
