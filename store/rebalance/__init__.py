"""Online ring changes. Joining replicas first catch up, and the new replica sets then take over."""
