"""Configuration that a guest sees: metadata, key pairs and image properties."""
