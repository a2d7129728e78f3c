"""The version history of an object: its order and its pages."""
