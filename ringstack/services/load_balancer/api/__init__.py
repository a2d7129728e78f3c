"""The routes and handlers of the Load Balancer API."""
