"""Encryption of object bodies, as a store layer transparent to those above it."""
