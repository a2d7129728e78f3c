"""Exchange of desired and observed state with the compute agents."""
