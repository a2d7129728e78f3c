"""Upgrades and rollbacks of a node, and the `ringstack upgrade` commands."""
