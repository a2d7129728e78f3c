"""The host side of load balancers, which runs inside the network agent."""
