"""Crash simulation of the volume engine."""
