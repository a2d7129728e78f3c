"""Linux network agent, which applies the desired state to a host's kernel."""
