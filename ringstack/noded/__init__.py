"""The node daemon, which runs background work and manages cluster membership."""
