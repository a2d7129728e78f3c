"""Emulated physical machines and their management controllers."""
