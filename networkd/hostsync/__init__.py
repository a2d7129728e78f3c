"""Exchange of desired and observed state with the network agents."""
